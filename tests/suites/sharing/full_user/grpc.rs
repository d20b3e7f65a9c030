//! Each RPC that needs the role `write` gets large requests, made from its descriptor.

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Request, Status};

use super::{Tenant, repeat, text};

const REQUIREMENTS: &str = include_str!("../../../../docs/security.md");
const KEY_BYTES: usize = 60_000;
const VALUE_BYTES: usize = 512 << 10;
const REPEATED_ITEMS: usize = 8;
const ROUNDS: usize = 3;

/// Sends encoded requests, and ignores the responses.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, request: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&request);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        buffer.advance(buffer.remaining());
        Ok(Some(()))
    }
}

fn find_message<'a>(files: &'a FileDescriptorSet, name: &str) -> Option<&'a DescriptorProto> {
    files.file.iter().find_map(|file| {
        let package = if file.package().is_empty() { String::new() } else { format!(".{}", file.package()) };
        file.message_type.iter().find(|message| format!("{package}.{}", message.name()) == name)
    })
}

/// Sets the keys, and either the values or the fields that ask for a deletion.
fn request(files: &FileDescriptorSet, name: &str, has_values: bool, now: u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    for field in find_message(files, name).iter().flat_map(|message| &message.field) {
        let tag = field.number() as u32;
        let is_list = field.name().ends_with('s') && field.r#type() == Type::Message;
        for _ in 0..if is_list { REPEATED_ITEMS } else { 1 } {
            let content = match (field.r#type(), field.name()) {
                (Type::Bytes, "key" | "keys" | "start") => format!("noisy{}", text(KEY_BYTES)).into_bytes(),
                (Type::Bytes, "end") => b"noisz".to_vec(),
                (Type::Bytes, "value" | "put") if has_values => text(VALUE_BYTES).into_bytes(),
                (Type::Message, "delete") if has_values => continue,
                (Type::Message, "mutations" | "delete" | "range") => {
                    request(files, field.type_name(), has_values, now)
                }
                (Type::Uint64, "start_ts") => {
                    prost::encoding::uint64::encode(tag, &now, &mut encoded);
                    continue;
                }
                _ => continue,
            };
            encode_key(tag, WireType::LengthDelimited, &mut encoded);
            encode_varint(content.len() as u64, &mut encoded);
            encoded.extend(content);
        }
    }
    encoded
}

pub async fn attack(user: &Tenant<'_>) -> Result<u32> {
    let files = FileDescriptorSet::decode(elastickv_proto::DESCRIPTORS)?;
    let client = user.grpc(0)?;
    let rows = REQUIREMENTS.lines().filter(|row| row.contains("` | write |"));
    let paths = Vec::from_iter(rows.filter_map(|row| row.split('`').nth(1)));
    ensure!(paths.len() >= 9, "{paths:?}");
    let mut accepted = 0;
    for path in paths.repeat(ROUNDS) {
        let (service, method) = path.rsplit_once('/').context("no method")?;
        let services = files.file.iter().flat_map(|file| &file.service);
        let same_name = services.filter(|it| service.rsplit(['/', '.']).next() == Some(it.name()));
        let input =
            same_name.flat_map(|it| &it.method).find(|it| it.name() == method).context(path)?.input_type();
        let now = client.begin().await.unwrap_or_default();
        accepted += repeat(async |number| {
            let mut grpc = tonic::client::Grpc::new(client.channel());
            grpc.ready().await.map_err(|_| anyhow::anyhow!("the channel is closed"))?;
            let request = Request::new(request(&files, input, number % 4 == 0, now));
            Ok(grpc.unary(request, path.parse()?, RawCodec).await.is_ok())
        })
        .await?;
    }
    Ok(accepted)
}
