//! A protobuf codec for tonic that does less work per field than the one in `tonic-prost`.

use std::marker::PhantomData;

use bytes::Buf;
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A tonic codec that sends protobuf messages of type `S`, and receives messages of type `R`.
pub struct Protobuf<S, R>(PhantomData<fn(S) -> R>);

impl<S, R> Default for Protobuf<S, R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S: Message + 'static, R: Message + Default + 'static> Codec for Protobuf<S, R> {
    type Encode = S;
    type Decode = R;
    // Calls that send or receive the same type share their code.
    type Encoder = Protobuf<S, ()>;
    type Decoder = Protobuf<(), R>;

    fn encoder(&mut self) -> Self::Encoder {
        Protobuf::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        Protobuf::default()
    }
}

impl<S: Message> Encoder for Protobuf<S, ()> {
    type Item = S;
    type Error = Status;

    fn encode(&mut self, message: S, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // The buffer grows, so there is no need to measure the message first.
        message.encode_raw(buffer);
        Ok(())
    }
}

impl<R: Message + Default> Decoder for Protobuf<(), R> {
    type Item = R;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<R>, Status> {
        // This copies nothing, and `Bytes` advances without the function call that tonic's buffer needs.
        let bytes = buffer.copy_to_bytes(buffer.remaining());
        R::decode(bytes).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
