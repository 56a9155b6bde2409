//! Text formatting for the terminal.

/// Formats a duration roughly, in seconds or minutes.
pub(crate) fn time_text(time: std::time::Duration) -> String {
    match time.as_secs() {
        0..1 => "a second".to_owned(),
        seconds @ 1..120 => format!("{seconds} seconds"),
        seconds => format!("{} minutes", seconds.div_ceil(60)),
    }
}

/// Whole lines for a terminal of 80 columns.
pub(crate) fn paragraph(text: &str) -> String {
    wrapped(text, 80).join("\n") + "\n"
}

/// Wraps text at `width`. Splits words that are longer than a line.
pub(crate) fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for mut word in text.split_whitespace() {
        loop {
            let line = lines.last_mut().expect("lines is never empty");
            let needed = line.len() + usize::from(!line.is_empty()) + word.len();
            if needed <= width {
                if !line.is_empty() {
                    line.push(' ');
                }
                line.push_str(word);
                break;
            }
            if line.is_empty() {
                let cut = word.floor_char_boundary(width).max(1);
                line.push_str(&word[..cut]);
                word = &word[cut..];
            }
            lines.push(String::new());
        }
    }
    lines
}

pub(crate) fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wraps_at_the_given_width() {
        let long = "x".repeat(200);
        for text in ["", "word", "rw,relatime,discard", long.as_str(), &format!("a {long} b")] {
            let lines = wrapped(text, 40);
            assert!(!lines.is_empty() && lines.iter().all(|line| line.len() <= 40), "{lines:?}");
            let count = |text: &str| text.chars().filter(|letter| *letter != ' ').count();
            assert_eq!(lines.iter().map(|line| count(line)).sum::<usize>(), count(text));
        }
    }
}
