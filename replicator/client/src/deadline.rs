//! Propagates the caller's deadline in the `grpc-timeout` header, so that the server can explain
//! what it is waiting for before the caller times out.

use core::time::Duration;
use tonic::Request;

/// gRPC over HTTP/2, "Timeout": at most 8 digits and a unit.
const HEADER: &str = "grpc-timeout";
/// Added to the header, so that the caller's own deadline expires before the transport cancels the
/// call.
const TRANSPORT_MARGIN: Duration = Duration::from_millis(500);
/// The minimum time allowed for the response to travel back.
const RESPONSE_MARGIN: Duration = Duration::from_millis(750);

/// Tells the server that the caller will wait for `left`.
pub(crate) fn set<T>(request: &mut Request<T>, left: Duration) {
    request.set_timeout(left.saturating_add(TRANSPORT_MARGIN));
}

/// How long the server may take to respond to `request`: the caller's timeout less a tenth, and
/// less at least 0.75 s. `None` if the caller sent no timeout.
#[must_use]
pub fn time_to_respond<T>(request: &Request<T>) -> Option<Duration> {
    let limit = parse(request.metadata().get(HEADER)?.to_str().ok()?)?;
    Some(limit.saturating_sub(RESPONSE_MARGIN.max(limit / 10)))
}

fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_header_round_trips() {
        for (limit, wanted) in [(10_000, 9_450), (30_000, 27_450), (1_000, 750), (100, 0)] {
            let mut request = Request::new(());
            assert_eq!(time_to_respond(&request), None);
            set(&mut request, Duration::from_millis(limit));
            assert_eq!(time_to_respond(&request), Some(Duration::from_millis(wanted)), "{limit}");
        }
        for (text, wanted) in [("1H", Some(3600)), ("2M", Some(120)), ("10S", Some(10))] {
            assert_eq!(parse(text), wanted.map(Duration::from_secs));
        }
        for bad in ["", "S", "1", "1s", "-1S", "123456789S", "1\u{e9}"] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }
}
