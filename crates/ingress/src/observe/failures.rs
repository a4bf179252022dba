//! Finds the routes on which requests keep failing.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use ingress_core::Name;
use tokio::time::Instant;

use super::{CLIENT_CLOSED, ROUTES_MAX, Route};

/// A route counts as failing after this many failures, spread over this time. A rollout causes a shorter burst.
const FAILURES_MIN: u64 = 3;
const DURATION_MIN: Duration = Duration::from_secs(10);

/// A route is not failing if it has more than this many successes per failure.
const SUCCESSES_PER_FAILURE: u64 = 3;

/// This many successes in a row end an outage, however long it was.
const TOLERATED_MAX: u64 = 100;

/// A route has recovered if a request has succeeded, and none has failed for this long.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// Failures are forgotten after this long without a request.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// A client that leaves after this long without a response has probably timed out.
const CLIENT_TIMEOUT_MIN: Duration = Duration::from_millis(900);

/// The routes with recent failures.
#[derive(Debug, Default)]
pub(super) struct Failures {
    outages: HashMap<Route, Outage>,
}

#[derive(Debug)]
struct Outage {
    began: Instant,
    last_failure: Instant,
    failures: u64,
    /// How many more successes end the outage.
    tolerated_successes: u64,
    has_succeeded_since: bool,
}

impl Outage {
    fn is_over(&self, now: Instant) -> bool {
        let quiet_time = if self.has_succeeded_since { RECOVERY_TIME } else { IDLE_TIME };
        now - self.last_failure >= quiet_time
    }

    fn is_lasting(&self) -> bool {
        self.failures >= FAILURES_MIN && self.last_failure - self.began >= DURATION_MIN
    }
}

impl Failures {
    /// Records a request that took `elapsed` and ended at `now`.
    pub(super) fn record(&mut self, route: &Route, status: u16, elapsed: Duration, now: Instant) {
        match status {
            500.. => self.on_failure(route, SUCCESSES_PER_FAILURE, now),
            // Clients also abandon long polls, so these count only while no request succeeds.
            CLIENT_CLOSED if elapsed >= CLIENT_TIMEOUT_MIN => self.on_failure(route, 0, now),
            // The proxy itself redirects to HTTPS and asks for passwords, whether or not the backend works.
            CLIENT_CLOSED | 301 | 308 | 401 => {}
            _ => self.on_success(route),
        }
    }

    /// Returns the objects that have a failing route.
    pub(super) fn failing(&mut self, now: Instant) -> BTreeSet<&Name> {
        self.outages.retain(|_, outage| !outage.is_over(now));
        self.outages.iter().filter(|(_, outage)| outage.is_lasting()).map(|(route, _)| &route.object).collect()
    }

    /// Starts or extends the route's outage. `weight` is the number of successes that it takes to offset this failure.
    fn on_failure(&mut self, route: &Route, weight: u64, now: Instant) {
        if let Some(outage) = self.outages.get_mut(route).filter(|outage| !outage.is_over(now)) {
            // The batches of different threads overlap in time.
            outage.last_failure = outage.last_failure.max(now);
            outage.failures += 1;
            outage.tolerated_successes = (outage.tolerated_successes + weight).min(TOLERATED_MAX);
            outage.has_succeeded_since = false;
        } else if self.outages.len() < ROUTES_MAX {
            let outage = Outage {
                began: now,
                last_failure: now,
                failures: 1,
                tolerated_successes: weight,
                has_succeeded_since: false,
            };
            self.outages.insert(route.clone(), outage);
        }
    }

    fn on_success(&mut self, route: &Route) {
        let Some(outage) = self.outages.get_mut(route) else { return };

        if outage.tolerated_successes == 0 {
            self.outages.remove(route);
        } else {
            outage.tolerated_successes -= 1;
            outage.has_succeeded_since = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_lasting_failures() {
        // One letter for every two seconds: a 502, a 200, a redirect, a client that timed out, or no request.
        for (requests, expected) in [
            ("FFFFFF", true),
            ("FFFF", false),
            ("F.......F", false),
            ("F....F....F", true),
            ("FoFoFoFo", true),
            ("Fr....Fr....Fr....", true),
            ("FooooFooooFooooF", false),
            ("FFFFFFo....", false),
            ("FFFFFF..............................", false),
            ("tttttt", true),
            ("ttottottott", false),
        ] {
            let route = Route { object: Name::new("shop", "web"), host: String::new(), path: "/".to_owned() };
            let step = Duration::from_secs(2);
            let mut failures = Failures::default();
            let mut now = Instant::now();

            for letter in requests.chars() {
                now += step;
                let status = match letter {
                    'F' => 502,
                    'o' => 200,
                    'r' => 308,
                    't' => CLIENT_CLOSED,
                    _ => continue,
                };
                failures.record(&route, status, step, now);
            }
            assert_eq!(!failures.failing(now).is_empty(), expected, "{requests}");
        }
    }
}
