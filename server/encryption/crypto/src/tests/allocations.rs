//! Encrypting and decrypting into a buffer with sufficient capacity does not allocate.

use super::*;

/// Counts the allocations of the second and the third call. The first call may grow the buffer.
fn steady_allocations(mut call: impl FnMut()) -> u64 {
    call();
    allocation_counter::measure(|| (0..2).for_each(|_| call())).count_total
}

#[test]
fn values() {
    let TestKey { dek, nonces } = TestKey::<Storage>::new(1);
    let keys = [vec![7; 11], vec![7; 113], vec![7; 114], vec![7; 4000]];
    for (len, row_key) in [0, 16, 64, 1 << 10, 16 << 10, 200_000].into_iter().zip(keys.iter().cycle()) {
        let row = RowContext { header: &HEADER, row_key };
        for value in [random(len), vec![b'a'; len]] {
            let (mut encrypted, mut decrypted) = (BytesMut::new(), BytesMut::new());
            let encrypting = steady_allocations(|| {
                encrypted.clear();
                dek.encrypt(nonces.next().unwrap(), row, &value, &mut encrypted).unwrap();
            });
            let decrypting = steady_allocations(|| {
                decrypted.clear();
                dek.decrypt(row, &encrypted, &mut decrypted).unwrap();
            });
            assert_eq!((encrypting, decrypting), (0, 0), "{len} bytes");
            assert!(decrypted == value);
        }
    }
}

#[test]
fn commands() {
    let TestKey { dek, nonces } = TestKey::<Raft>::new(1);
    for len in [0, 16, 1 << 10, 1 << 20] {
        let (command, mut encrypted, mut decrypted) = (random(len), BytesMut::new(), BytesMut::new());
        let encrypting = steady_allocations(|| {
            encrypted.clear();
            let write = |out: &mut BytesMut| out.extend_from_slice(&command);
            dek.encrypt(nonces.next().unwrap(), ENTRY, &mut encrypted, write).unwrap();
        });
        let decrypting = steady_allocations(|| {
            decrypted.clear();
            dek.decrypt(ENTRY, &encrypted, &mut decrypted).unwrap();
        });
        assert_eq!((encrypting, decrypting), (0, 0), "{len} bytes");
        assert!(decrypted == command);
    }
}

/// Control test: the counter does see allocations.
#[test]
fn control_allocations_are_counted() {
    let key = TestKey::<Raft>::new(1);
    assert!(steady_allocations(|| drop(key.encrypted(b"command"))) > 0);
}
