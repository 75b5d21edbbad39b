//! Opens a node's session with a replica of any release.

#[cfg(test)]
mod tests;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_proto::node::node_service_client::NodeServiceClient as V1Client;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::node::node_service_client::NodeServiceClient;
use crate::node::{Hello, SessionRequest, SessionResponse, session_request};
use crate::v1::node::{request_to_v1, response_from_v1};

/// The capacity of the queue of messages to the replica.
const REQUEST_QUEUE: usize = 32;

pub type Requests = mpsc::Sender<SessionRequest>;
pub type Responses = BoxStream<'static, Result<SessionResponse, Status>>;

/// Opens the stream and sends `hello`, in the first version of the protocol if the replica lacks
/// the second. Each session asks again, because the replica may have been upgraded or rolled back.
pub async fn open(channel: Channel, hello: Hello) -> Result<(Requests, Responses), Status> {
    let mut client = NodeServiceClient::new(channel.clone())
        .max_decoding_message_size(RPC_MESSAGE_BYTES)
        .max_encoding_message_size(RPC_MESSAGE_BYTES);
    let (sender, requests) = request_queue(hello.clone());
    match client.session(requests).await {
        Ok(response) => return Ok((sender, response.into_inner().boxed())),
        Err(status) if status.code() == Code::Unimplemented => drop(sender),
        Err(status) => return Err(status),
    }
    let mut client = V1Client::new(channel)
        .max_decoding_message_size(RPC_MESSAGE_BYTES)
        .max_encoding_message_size(RPC_MESSAGE_BYTES);
    let (sender, requests) = request_queue(hello);
    let response = client.session(requests.map(request_to_v1)).await?;
    Ok((sender, response.into_inner().map_ok(response_from_v1).boxed()))
}

/// Both ends of a queue of requests that begins with `hello`.
fn request_queue(hello: Hello) -> (Requests, ReceiverStream<SessionRequest>) {
    let (sender, receiver) = mpsc::channel(REQUEST_QUEUE);
    let message = Some(session_request::Message::Hello(hello));
    sender.try_send(SessionRequest { message }).expect("a new queue has room");
    (sender, ReceiverStream::new(receiver))
}
