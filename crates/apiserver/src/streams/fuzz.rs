//! The entry point to the private SPDY reader, only for the fuzz target in `tests/fuzz`.

use super::spdy;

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
