//! Tests that `Kek` handles providers that are slow, are unavailable or return a wrong key.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use elastickv_crypto::{WrapContext, WrappingKey};
use elastickv_types::{Commitment, KekLabel, WrappedKey};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::*;
use crate::local::LocalKek;

fn local(byte: u8) -> Kek {
    let key = WrappingKey::load(|bytes| {
        bytes.fill(byte);
        Ok::<(), KekError>(())
    });
    Kek::new(Arc::new(LocalKek::new(key.unwrap(), "test", "key", random())))
}

fn in_5_seconds() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

#[tokio::test]
async fn wrapped_keys_round_trip_and_name_their_wrapping_key() {
    let kek = local(9);
    let key = material(3);
    let (context, commitment) = (key.context(cluster()), key.commitment());
    let one = kek.wrap(cluster(), &key, in_5_seconds()).await.unwrap();
    let other = kek.wrap(cluster(), &key, in_5_seconds()).await.unwrap();
    assert_eq!(one.by, kek.label());
    assert_ne!(one.key, other.key, "each wrapping needs its own nonce");
    for wrapped in [one.key, other.key] {
        let back = kek.unwrap(context, &wrapped, commitment, in_5_seconds()).await.unwrap();
        assert_eq!(back.commitment(), commitment);
    }
}

#[tokio::test]
async fn a_wrong_wrapping_key_or_commitment_is_a_mismatch() {
    let (kek, key, other) = (local(9), material(3), material(4));
    let wrapped = kek.wrap(cluster(), &key, in_5_seconds()).await.unwrap().key;
    let context = key.context(cluster());
    let mismatch = Some(KekError::Mismatch { key: key.id(), purpose: key.purpose() });
    assert_eq!(local(8).unwrap(context, &wrapped, key.commitment(), in_5_seconds()).await.err(), mismatch);
    assert_eq!(kek.unwrap(context, &wrapped, other.commitment(), in_5_seconds()).await.err(), mismatch);
    assert!(mismatch.is_some_and(|error| !error.is_transient()));
}

/// A provider whose `unwrap` always returns the key `unwraps_to`, and whose `wrap` never finishes.
struct FaultyProvider {
    /// If this is `None`, unwrapping never finishes either.
    unwraps_to: Option<u32>,
    /// This mutex is locked while a call to `wrap` is in progress.
    wrapping: Arc<Mutex<()>>,
}

impl KekProvider for FaultyProvider {
    fn label(&self) -> KekLabel {
        KekLabel { provider: "liar".to_owned(), key: String::new(), version: String::new() }
    }

    fn wrap<'a>(&'a self, _: ClusterId, _: &'a KeyMaterial) -> BoxFuture<'a, Result<WrappedDataKey>> {
        async {
            let _call = self.wrapping.lock().await;
            pending().await
        }
        .boxed()
    }

    fn unwrap<'a>(&'a self, _: WrapContext, _: &'a WrappedKey) -> BoxFuture<'a, Result<KeyMaterial>> {
        self.unwraps_to.map_or(pending().boxed(), |id| ready(Ok(material(id))).boxed())
    }
}

#[tokio::test]
async fn a_provider_that_returns_a_wrong_key_is_detected() {
    let key = material(3);
    let wrapped = WrappedKey::new(vec![1].into()).unwrap();
    let unwrap = async |unwraps_to: u32, commitment: Commitment| {
        let kek =
            Kek::new(Arc::new(FaultyProvider { unwraps_to: Some(unwraps_to), wrapping: Arc::default() }));
        kek.unwrap(key.context(cluster()), &wrapped, commitment, in_5_seconds()).await.map(|key| key.id())
    };
    let mismatch = Err(KekError::Mismatch { key: key.id(), purpose: key.purpose() });
    assert_eq!(unwrap(4, key.commitment()).await, mismatch, "another key");
    assert_eq!(unwrap(4, material(4).commitment()).await, mismatch, "a key under another id");
    assert_eq!(unwrap(3, key.commitment()).await, Ok(key.id()), "control: the requested key");
}

#[tokio::test(start_paused = true)]
async fn a_provider_call_ends_when_it_is_cancelled_or_times_out() {
    let wrapping = Arc::new(Mutex::new(()));
    let kek = Kek::new(Arc::new(FaultyProvider { unwraps_to: None, wrapping: wrapping.clone() }));
    let (key, deadline) = (material(3), in_5_seconds());
    let mut call = Box::pin(kek.wrap(cluster(), &key, deadline));
    assert!(futures_util::poll!(&mut call).is_pending());
    assert!(wrapping.try_lock().is_err());
    drop(call);
    assert!(wrapping.try_lock().is_ok(), "the cancelled call has ended");

    let late = kek.wrap(cluster(), &key, deadline).await.unwrap_err();
    assert_eq!(late, KekError::Deadline { provider: "liar".to_owned() });
    assert!(late.is_transient());
    assert_eq!(Instant::now().duration_since(deadline).as_secs(), 0);
    assert!(wrapping.try_lock().is_ok(), "the late call has ended");
}

#[tokio::test(start_paused = true)]
async fn a_hanging_kek_does_not_hide_the_previous_kek() {
    let hanging = || Kek::new(Arc::new(FaultyProvider { unwraps_to: None, wrapping: Arc::default() }));
    let key = material(3);
    let wrapped = local(9).wrap(cluster(), &key, in_5_seconds()).await.unwrap().key;
    let unwrap = async |kek: Kek| {
        kek.unwrap(key.context(cluster()), &wrapped, key.commitment(), in_5_seconds()).await.err()
    };
    assert_eq!(unwrap(hanging().with_previous(local(9))).await, None);
    // A KEK that does not answer may be the right one, so the error is not a mismatch.
    let late = Some(KekError::Deadline { provider: "liar".to_owned() });
    assert_eq!(unwrap(hanging().with_previous(local(8))).await, late);
    assert_eq!(unwrap(local(8).with_previous(hanging())).await, late);
}

#[test]
fn debug_output_contains_no_key_bytes() {
    let output = format!("{:?}", local(0xab));
    assert!(output.starts_with("Kek(KekLabel {") && !output.contains("abab"), "{output}");
}
