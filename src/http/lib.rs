//! A minimal HTTP/1.1 client that sends one request over a connection that the caller has opened. Probes need this to
//! time each step, and commands and the container engine need it for Unix sockets.
//!
//! [`send`] takes ownership of the connection and closes it afterwards. `exchange` borrows the connection and leaves it
//! open for another request. The caller is responsible for timeouts and error messages. Redirects are never followed.

use std::error::Error;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{HeaderMap, Request, Response, StatusCode, body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinSet,
};

/// A connection, encrypted or not.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for T {}

/// A connection that has switched from HTTP to another protocol.
#[doc(hidden)]
pub type Upgraded = TokioIo<hyper::upgrade::Upgraded>;

/// A response whose head has arrived. The body is read up to a limit or in chunks, because a server may send an endless
/// body.
pub struct Answer {
    response: Response<Incoming>,
    /// Dropping the set ends the task that drives the connection, and so closes it.
    connection: JoinSet<hyper::Result<()>>,
}

/// Sends a request and waits for the response head. The connection closes when this future or the response is dropped.
pub async fn send(stream: impl Stream, request: Request<Full<Bytes>>) -> hyper::Result<Answer> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut task = JoinSet::new();
    task.spawn(connection.with_upgrades());
    Ok(Answer { response: sender.send_request(request).await?, connection: task })
}

/// Sends a request and reads the complete response. The stream stays open for another request.
#[doc(hidden)]
pub async fn exchange(
    stream: &mut impl Stream,
    request: Request<Full<Bytes>>,
    bytes_max: usize,
) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let reply = async {
        let response = sender.send_request(request).await?;
        read_whole(response, bytes_max).await
    };
    tokio::pin!(reply);
    tokio::select! {
        biased;
        reply = &mut reply => return reply,
        // If the connection ends first, the response future still gets the data that was read, or the connection's
        // error.
        _ = connection => {}
    }
    reply.await
}

/// Reads the body of a response. A body of more than `bytes_max` is an error.
#[doc(hidden)]
pub async fn read_whole(
    response: Response<Incoming>,
    bytes_max: usize,
) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

impl Answer {
    pub fn status(&self) -> StatusCode {
        self.response.status()
    }

    /// Reads the complete response. A body of more than `bytes_max` is an error.
    pub async fn read(self, bytes_max: usize) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
        read_whole(self.response, bytes_max).await
    }

    pub fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    /// Returns the next chunk of the body, or `None` at the end.
    pub async fn chunk(&mut self) -> hyper::Result<Option<Bytes>> {
        while let Some(frame) = self.response.body_mut().frame().await {
            if let Ok(data) = frame?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Takes over the connection after a 101 response.
    #[doc(hidden)]
    pub async fn upgrade(self) -> hyper::Result<Upgraded> {
        hyper::upgrade::on(self.response).await.map(TokioIo::new)
    }

    /// Returns the inner response. The connection closes when that response has been read or dropped.
    #[doc(hidden)]
    pub fn into_response(mut self) -> Response<Incoming> {
        self.connection.detach_all();
        self.response
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        task::JoinHandle,
        time::timeout,
    };

    use super::*;

    const WHOLE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n0123456789";
    const UNFINISHED: &str = "HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n3\r\ndef\r\n";
    const LIMIT: Duration = Duration::from_secs(5);

    /// Sends a request to a server that writes `reply`. The server's task ends when the client closes the connection.
    fn ask(reply: &'static str) -> (impl Future<Output = hyper::Result<Answer>>, JoinHandle<()>) {
        let (client, mut server) = duplex(1_024);
        let server = tokio::spawn(async move {
            assert!(server.read(&mut [0; 1_024]).await.unwrap() > 0);
            server.write_all(reply.as_bytes()).await.unwrap();
            server.read_to_end(&mut Vec::new()).await.unwrap();
        });
        (send(client, Request::new(Full::default())), server)
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_is_read_only_up_to_its_limit() {
        assert_eq!(ask(WHOLE).0.await.unwrap().read(10).await.unwrap().body(), "0123456789");
        assert!(ask(WHOLE).0.await.unwrap().read(9).await.is_err());
        let mut reply = ask(UNFINISHED).0.await.unwrap();
        assert_eq!(reply.chunk().await.unwrap().unwrap(), "abc");
    }

    #[tokio::test(start_paused = true)]
    async fn connection_closes_when_caller_aborts_at_any_stage() {
        let (reply, server) = ask("");
        assert!(timeout(LIMIT, reply).await.is_err());
        timeout(LIMIT, server).await.expect("the connection should close before the headers").unwrap();

        let (reply, server) = ask(UNFINISHED);
        assert_eq!(reply.await.unwrap().status(), StatusCode::SERVICE_UNAVAILABLE);
        timeout(LIMIT, server).await.expect("the connection should close after the headers").unwrap();

        let (reply, server) = ask(UNFINISHED);
        assert!(timeout(LIMIT, reply.await.unwrap().read(99)).await.is_err());
        timeout(LIMIT, server).await.expect("the connection should close during the body").unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_borrowed_connection_serves_a_second_request() {
        let (mut client, mut server) = duplex(1_024);
        tokio::spawn(async move {
            while server.read(&mut [0; 1_024]).await.unwrap() > 0 {
                server.write_all(WHOLE.as_bytes()).await.unwrap();
            }
        });
        for _ in 0..2 {
            let reply = exchange(&mut client, Request::new(Full::default()), 10).await.unwrap();
            assert_eq!(reply.body(), "0123456789");
        }
        assert!(exchange(&mut client, Request::new(Full::default()), 9).await.is_err());
    }
}
