//! States a drive's life with no more digits than the estimate has.

use bench::measure::units::number;

/// Stands beside the years wherever they are shown.
pub(crate) const AMPLIFICATION_NOTE: &str = "The years leave out the drive's own write amplification: small durable \
    writes can wear it sooner than its TBW says.";

/// The bytes a day are known within about 30 %, so a second digit would be noise.
pub(crate) fn years_text(years: f64) -> String {
    let step = match years {
        ..0.1 => return "under 0.1 years".to_owned(),
        ..1.0 => 0.1,
        ..2.0 => 0.5,
        ..10.0 => 1.0,
        ..30.0 => 5.0,
        ..=100.0 => 10.0,
        _ => return "over 100 years".to_owned(),
    };
    let digits = number((years / step).round() * step);
    let unit = if digits == "1" { "year" } else { "years" };
    format!("about {digits} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn years_are_rounded_to_the_error_of_the_estimate() {
        for (years, text) in [
            (0.02, "under 0.1 years"),
            (0.27, "about 0.3 years"),
            (0.97, "about 1 year"),
            (1.4, "about 1.5 years"),
            (6.34, "about 6 years"),
            (16.5, "about 15 years"),
            (62.7, "about 60 years"),
            (4321.0, "over 100 years"),
        ] {
            assert_eq!(years_text(years), text);
        }
    }
}
