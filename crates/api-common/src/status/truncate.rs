//! Bounds the size of a Status. Errors quote requests and webhooks, and end up in terminals, logs and conditions.

use api::status::{Cause, Status};

/// Maximum size of the message, in bytes.
const MESSAGE_BYTES_MAX: usize = 32 << 10;

/// Maximum size of all causes together. kubectl prints them instead of the message if an object is invalid.
const CAUSES_BYTES_MAX: usize = 32 << 10;

/// Maximum size of one cause's message. It fits the result of a `messageExpression`.
const CAUSE_BYTES_MAX: usize = 8 << 10;

/// Maximum size of a name, reason or field path.
const NAME_BYTES_MAX: usize = 1 << 10;

/// Approximate size of an empty cause in JSON.
const CAUSE_OVERHEAD_BYTES: usize = 40;

/// Space for the note that replaces omitted text or causes.
const NOTE_BYTES: usize = 96;

/// Truncates every part that is over its limit. A second call changes nothing, so members can pass a Status on.
pub(super) fn status(status: &mut Status) {
    text(&mut status.message, MESSAGE_BYTES_MAX);
    text(&mut status.reason, NAME_BYTES_MAX);

    let Some(details) = &mut status.details else { return };
    for name in [&mut details.name, &mut details.group, &mut details.kind, &mut details.uid] {
        text(name, NAME_BYTES_MAX);
    }
    causes(&mut details.causes);
}

/// Keeps the first causes, and counts the others in a final one.
fn causes(causes: &mut Vec<Cause>) {
    let mut bytes = 0;
    let mut fitting = 0;
    for cause in causes.iter_mut() {
        text(&mut cause.message, CAUSE_BYTES_MAX);
        text(&mut cause.field, NAME_BYTES_MAX);
        text(&mut cause.reason, NAME_BYTES_MAX);

        bytes += CAUSE_OVERHEAD_BYTES + cause.message.len() + cause.field.len() + cause.reason.len();
        if bytes + NOTE_BYTES <= CAUSES_BYTES_MAX {
            fitting += 1;
        }
    }

    if bytes > CAUSES_BYTES_MAX {
        let message = format!("{} more omitted", causes.len() - fitting);
        causes.truncate(fitting);
        causes.push(Cause { message, ..Cause::default() });
    }
}

/// Removes the middle of a long text. The end stays too, because the reason often follows the quoted value.
fn text(text: &mut String, bytes_max: usize) {
    if text.len() <= bytes_max {
        return;
    }

    let tail_bytes = bytes_max / 4;
    let start = text.floor_char_boundary(bytes_max - tail_bytes - NOTE_BYTES);
    let end = text.ceil_char_boundary(text.len() - tail_bytes);
    *text = format!("{} ... ({} bytes omitted) ... {}", &text[..start], end - start, &text[end..]);
}

#[cfg(test)]
mod tests {
    use api::status::Details;

    use super::*;

    fn sample(text: &str, causes: usize) -> Status {
        let cause = Cause { reason: text.into(), message: text.into(), field: text.into() };
        let details = Details { name: text.into(), causes: vec![cause; causes], ..Details::default() };
        Status::failure(422, text, text, Some(details))
    }

    #[test]
    fn leaves_an_ordinary_status_unchanged() {
        let original = sample(&"x".repeat(100), 50);
        let mut bounded = original.clone();
        status(&mut bounded);
        assert_eq!(bounded, original);
    }

    #[test]
    fn bounds_every_part_once() {
        for (text, causes) in [("€".repeat(100_000), 10), ("x".repeat(20), 1_000), (String::new(), 100_000)] {
            let mut bounded = sample(&text, causes);
            status(&mut bounded);
            assert!(api_json::to_value(&bounded).unwrap().to_string().len() < 70 << 10);

            let listed = &bounded.details.as_ref().unwrap().causes;
            assert_eq!(listed.last().unwrap().message, format!("{} more omitted", causes + 1 - listed.len()));

            let mut again = bounded.clone();
            status(&mut again);
            assert_eq!(again, bounded);
        }
    }

    #[test]
    fn keeps_the_start_and_the_end_of_a_text() {
        let mut message = format!("Invalid value: {}: too long", "x".repeat(5_000));
        text(&mut message, 160);

        let expected = format!("Invalid value: xxxxxxxxx ... (4961 bytes omitted) ... {}: too long", "x".repeat(30));
        assert_eq!(message, expected);
    }
}
