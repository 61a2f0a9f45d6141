//! The order of Debian's versions, as its policy manual defines it. PURE.
//!
//! A machine without apt has no dpkg that could compare them.

use std::cmp::Ordering;

/// Returns the upstream version and Debian's revision, such as `1.18.7` and `2+b1`.
pub(crate) fn split(version: &str) -> (&str, &str) {
    version.rsplit_once('-').unwrap_or((version, ""))
}

/// Compares two versions without an epoch.
pub(crate) fn compare(left: &str, right: &str) -> Ordering {
    let (left, right) = (split(left), split(right));
    compare_part(left.0, right.0).then_with(|| compare_part(left.1, right.1))
}

/// A part consists of texts and numbers in turns.
fn compare_part(mut left: &str, mut right: &str) -> Ordering {
    while !left.is_empty() || !right.is_empty() {
        let texts = take_text(&mut left).cmp(&take_text(&mut right));
        let numbers = take_number(&mut left).cmp(&take_number(&mut right));
        if texts.then(numbers).is_ne() {
            return texts.then(numbers);
        }
    }
    Ordering::Equal
}

/// Removes the characters before the next digit, and returns their ranks.
///
/// A tilde comes first, then the end of the text, then letters, and then all other characters.
fn take_text(rest: &mut &str) -> Vec<u32> {
    const END: u32 = 1;
    let rank = |character: char| match character {
        '~' => 0,
        'a'..='z' | 'A'..='Z' => u32::from(character),
        _ => u32::from(character) + 256,
    };

    let text = take_while(rest, |character| !character.is_ascii_digit());
    text.chars().map(rank).chain([END]).collect()
}

/// Removes the leading digits. The result sorts as their number does, whatever its length.
fn take_number<'a>(rest: &mut &'a str) -> (usize, &'a str) {
    let digits = take_while(rest, |character| character.is_ascii_digit());
    let digits = digits.trim_start_matches('0');
    (digits.len(), digits)
}

fn take_while<'a>(rest: &mut &'a str, belongs: fn(char) -> bool) -> &'a str {
    let end = rest.find(|character| !belongs(character));
    let (taken, after) = rest.split_at(end.unwrap_or(rest.len()));
    *rest = after;
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_sort_as_dpkg_sorts_them() {
        let ascending = [
            "1.18.6-3",
            "1.18.7~~-1",
            "1.18.7~rc3-1",
            "1.18.7",
            "1.18.7-2~bpo13+1",
            "1.18.7-2",
            "1.18.7-2+b1",
            "1.18.7-2.1",
            "1.18.7-10",
            "1.18.7a-1",
            "1.18.7+git20270101-1",
            "1.18.7.1-1",
            "1.18.10-1",
        ];
        for (position, left) in ascending.iter().enumerate() {
            for (other, right) in ascending.iter().enumerate() {
                assert_eq!(compare(left, right), position.cmp(&other), "{left} {right}");
            }
        }
        assert_eq!(compare("1.018-0", "1.18"), Ordering::Equal);
    }
}
