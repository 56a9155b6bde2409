//! The requests of a turn: random arrivals for each kind of write of the control plane.

use bench::measure::Arrivals;

/// The due time and the size of each request, in order. `model` has the rate and the size of each kind.
pub(super) fn requests(
    model: &[(f64, usize)],
    seed: u32,
    turn: usize,
    from: f64,
    seconds: f64,
) -> Vec<(f64, usize)> {
    let mut requests = Vec::new();
    for (kind, &(rate, bytes)) in model.iter().enumerate() {
        let stream = (u64::from(seed) << 32) + (turn * model.len() + kind) as u64;
        let times = Arrivals::poisson(rate, stream).map(|at| at.as_secs_f64());
        requests.extend(times.take_while(|at| *at < seconds).map(|at| (from + at, bytes)));
    }
    requests.sort_by(|one, other| one.0.total_cmp(&other.0));
    requests
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_seed_and_each_turn_has_its_own_arrivals() {
        let of = |seed, turn| requests(&[(100.0, 1), (100.0, 2)], seed, turn, 0.0, 1.0);
        assert_eq!(of(7, 0), of(7, 0));
        let mut times = Vec::from_iter([of(7, 0), of(7, 1), of(8, 0)].concat().iter().map(|(at, _)| *at));
        times.retain(|at| *at > 0.0);
        times.sort_by(f64::total_cmp);
        assert!(times.len() > 400 && times.windows(2).all(|pair| pair[0] < pair[1]));
    }
}
