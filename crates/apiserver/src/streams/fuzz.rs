//! Entry points to the private SPDY and WebSocket readers, only for the fuzz targets in `tests/fuzz`.

use super::spdy;
use super::websocket::{Message, Reader};

/// Reads `bytes` as the client side of a SPDY connection. Returns the number of streams opened.
pub async fn spdy(bytes: &[u8]) -> usize {
    let (mut streams, connection) = spdy::serve(tokio::io::join(bytes, tokio::io::sink()));
    let mut opened = 0;
    let counted = async {
        while let Some(stream) = streams.recv().await {
            let _ = stream.header("streamtype");
            opened += 1;
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        // The result is irrelevant. The reader only has to terminate.
        _ = connection => {}
        () = counted => {}
    }
    opened
}

/// Reads `bytes` as the client side of a WebSocket. Returns the total size of its messages.
pub async fn websocket(bytes: &[u8]) -> usize {
    let (mut reader, mut count) = (Reader::new(bytes), 0);
    while let Ok(Some(Message::Data(data) | Message::Ping(data))) = reader.next().await {
        count += data.len();
    }
    count
}
