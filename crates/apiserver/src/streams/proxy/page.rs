//! Rewrites the links in a pod's HTML responses so that they go through `proxy`.
//!
//! Pages are streamed, compressed or not, and at most one tag is buffered. As upstream, links in styles and scripts and
//! pages in other encodings are not rewritten.

use std::io::{self, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::{DeflateDecoder, DeflateEncoder, GzEncoder, MultiGzDecoder};
use futures::{StreamExt, stream};
use http::{HeaderMap, header};

use super::links::LinkRewriter;
use crate::http::body::ReplyBody;

/// Compressed bytes to process at a time. They expand by a factor of at most 1,000.
const STEP_BYTES: usize = 1 << 10;

/// Rewrites the links of an HTML response. `link` maps each link to its new target.
pub(super) fn rewrite(
    headers: &mut HeaderMap,
    body: ReplyBody,
    link: impl Fn(&str) -> String + Send + 'static,
) -> ReplyBody {
    let text = |name| headers.get(name).map_or("", |value| value.to_str().unwrap_or("?"));
    let media = text(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim();
    if media != "text/html" || headers.contains_key(header::LOCATION) {
        return body;
    }

    let ReplyBody::Relayed(parts) = body else { return body };
    let coding = match text(header::CONTENT_ENCODING) {
        "" => None,
        "gzip" => Some(Coding::new(MultiGzDecoder::new(Vec::new()), GzEncoder::new(Vec::new(), LEVEL))),
        "deflate" => Some(Coding::new(DeflateDecoder::new(Vec::new()), DeflateEncoder::new(Vec::new(), LEVEL))),
        _ => return ReplyBody::Relayed(parts),
    };

    // Rewriting changes the length.
    headers.remove(header::CONTENT_LENGTH);
    let page = Page { links: LinkRewriter::default(), link, coding };
    let rewritten = stream::unfold((parts, Some(page)), |(mut parts, page)| async move {
        let mut page = page?;
        loop {
            let (output, ended) = match parts.next().await {
                Some(Ok(part)) => (page.part(&part), false),
                Some(Err(error)) => (Err(error), true),
                None => (page.end(), true),
            };
            let ended = ended || output.is_err();
            if ended || output.as_ref().is_ok_and(|output| !output.is_empty()) {
                return Some((output, (parts, (!ended).then_some(page))));
            }
        }
    });
    ReplyBody::Relayed(rewritten.boxed())
}

/// Favors speed, because each page is read only once.
const LEVEL: Compression = Compression::fast();

/// The state of a page that is being rewritten.
struct Page<L> {
    links: LinkRewriter,
    link: L,
    coding: Option<Coding>,
}

impl<L: Fn(&str) -> String> Page<L> {
    /// Rewrites the next chunk of the page, and returns the output that is ready. That can be empty.
    fn part(&mut self, part: &[u8]) -> io::Result<Bytes> {
        let mut out = Vec::with_capacity(part.len() + 256);
        let Some(coding) = &mut self.coding else {
            self.links.read(part, &self.link, &mut out);
            return Ok(out.into());
        };

        for piece in part.chunks(STEP_BYTES) {
            coding.unpack.write_all(piece)?;
            self.links.read(&coding.unpack.take(), &self.link, &mut out);
            coding.pack.write_all(&out)?;
            out.clear();
        }

        // Flush so that the client sees everything that the pod has sent so far.
        coding.pack.flush()?;
        Ok(coding.pack.take().into())
    }

    /// Finishes the page, and returns the output that was still buffered.
    fn end(&mut self) -> io::Result<Bytes> {
        let mut out = Vec::new();
        let Some(coding) = &mut self.coding else {
            self.links.end(&mut out);
            return Ok(out.into());
        };

        coding.unpack.end()?;
        self.links.read(&coding.unpack.take(), &self.link, &mut out);
        self.links.end(&mut out);
        coding.pack.write_all(&out)?;
        coding.pack.end()?;
        Ok(coding.pack.take().into())
    }
}

/// The decoder and encoder for a compressed page.
struct Coding {
    unpack: Box<dyn Zip>,
    pack: Box<dyn Zip>,
}

impl Coding {
    fn new(unpack: impl Zip + 'static, pack: impl Zip + 'static) -> Self {
        Self { unpack: Box::new(unpack), pack: Box::new(pack) }
    }
}

/// The common interface of flate2's in-memory writers.
trait Zip: Write + Send {
    /// Takes the output produced since the last call.
    fn take(&mut self) -> Vec<u8>;

    /// Finishes the stream.
    fn end(&mut self) -> io::Result<()>;
}

macro_rules! zips {
    ($($writer:ident),*) => {
        $(impl Zip for $writer<Vec<u8>> {
            fn take(&mut self) -> Vec<u8> {
                std::mem::take(self.get_mut())
            }

            fn end(&mut self) -> io::Result<()> {
                self.try_finish()
            }
        })*
    };
}

zips!(MultiGzDecoder, GzEncoder, DeflateDecoder, DeflateEncoder);

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    async fn check(coding: &'static str, page: Vec<u8>) -> Vec<u8> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, "text/html; charset=utf-8".parse().unwrap());
        headers.insert(header::CONTENT_LENGTH, page.len().into());
        if !coding.is_empty() {
            headers.insert(header::CONTENT_ENCODING, coding.parse().unwrap());
        }
        let parts: Vec<_> = page.chunks(7).map(|part| Ok(Bytes::copy_from_slice(part))).collect();
        let body = ReplyBody::Relayed(stream::iter(parts).boxed());
        let ReplyBody::Relayed(parts) = rewrite(&mut headers, body, |to| format!("/p{to}")) else { unreachable!() };
        assert_eq!(headers.get(header::CONTENT_LENGTH), None);
        parts.map(|part| part.unwrap()).collect::<Vec<_>>().await.concat()
    }

    #[tokio::test]
    async fn preserves_content_encoding() {
        const PAGE: &[u8] = b"<p>hi <a href=\"/x\">there</a>";
        const EXPECT: &[u8] = b"<p>hi <a href=\"/p/x\">there</a>";
        assert_eq!(check("", PAGE.to_vec()).await, EXPECT);
        let mut gzip = GzEncoder::new(vec![], LEVEL);
        let mut deflate = DeflateEncoder::new(vec![], LEVEL);
        gzip.write_all(PAGE).unwrap();
        deflate.write_all(PAGE).unwrap();
        let mut read = Vec::new();
        let zipped = check("gzip", gzip.finish().unwrap()).await;
        flate2::read::GzDecoder::new(&*zipped).read_to_end(&mut read).unwrap();
        assert_eq!(read, EXPECT);
        read.clear();
        let zipped = check("deflate", deflate.finish().unwrap()).await;
        flate2::read::DeflateDecoder::new(&*zipped).read_to_end(&mut read).unwrap();
        assert_eq!(read, EXPECT);
    }
}
