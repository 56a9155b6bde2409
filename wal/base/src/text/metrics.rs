//! Prometheus' text format.

/// The value of the first series of that name on a page of metrics.
pub fn metric_value(page: &str, name: &str) -> Option<f64> {
    let series = page.lines().filter_map(Series::parse).find(|series| series.name == name)?;
    Some(series.value)
}

/// One line of a page of metrics.
#[derive(Clone, Debug, PartialEq)]
pub struct Series {
    pub name: String,
    labels: Vec<(String, String)>,
    pub value: f64,
}

impl Series {
    /// `None` for a comment or an invalid line.
    pub fn parse(line: &str) -> Option<Series> {
        if line.starts_with('#') {
            return None;
        }
        let (name, mut rest) = line.split_at(line.find(['{', ' '])?);
        let mut labels = Vec::new();
        while let Some(pair) = rest.strip_prefix(['{', ',']) {
            let Some((label, quoted)) = pair.split_once("=\"") else {
                rest = pair;
                break;
            };
            let (value, after) = unquote(quoted)?;
            labels.push((label.to_owned(), value));
            rest = after;
        }
        let value = rest.trim_start_matches('}').split_whitespace().next()?;
        Some(Series { name: name.to_owned(), labels, value: value.parse().ok()? })
    }

    /// Empty if the label is missing.
    pub fn label(&self, name: &str) -> &str {
        self.labels.iter().find(|(label, _)| label == name).map_or("", |(_, value)| value)
    }
}

/// Reads a label's value up to its closing quote. Also returns the text after that.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut letters = text.chars();
    loop {
        match letters.next()? {
            '"' => return Some((value, letters.as_str())),
            '\\' => match letters.next()? {
                'n' => value.push('\n'),
                escaped => value.push(escaped),
            },
            letter => value.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_value_by_its_full_name_and_skips_invalid_lines() {
        let page = "# a 1\na_sum 2\na\na x\na{b=\"} 3\na{b=\"} 4\",} 5e+01 1700000000\r\na 6\nb +Inf";
        let values = ["a", "b", "a_", "#"].map(|name| metric_value(page, name));
        assert_eq!(values, [Some(50.0), Some(f64::INFINITY), None, None]);
    }
}
