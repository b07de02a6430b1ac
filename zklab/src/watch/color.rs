//! Colors that are readable on both black and white terminals.
//!
//! The 16 named colors depend on the terminal's theme: yellow vanishes on white, and blue and dark
//! gray vanish on black. These are fixed colors of the 256-color palette, with medium luminance.

use ratatui::style::Color;

pub(super) const RED: Color = Color::Indexed(160);
pub(super) const GREEN: Color = Color::Indexed(28);
pub(super) const BLUE: Color = Color::Indexed(27);
pub(super) const CYAN: Color = Color::Indexed(30);
pub(super) const MAGENTA: Color = Color::Indexed(164);
pub(super) const ORANGE: Color = Color::Indexed(130);
pub(super) const GRAY: Color = Color::Indexed(243);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the relative luminance of a fixed palette color, as defined by WCAG 2.
    fn luminance(color: Color) -> f64 {
        let Color::Indexed(index) = color else {
            panic!("{color:?} depends on the terminal's theme");
        };
        let of_cube = |step: u8| if step == 0 { 0 } else { 55 + 40 * step };
        let parts = match index {
            16..=231 => [(index - 16) / 36, (index - 16) / 6 % 6, (index - 16) % 6].map(of_cube),
            232.. => [8 + 10 * (index - 232); 3],
            _ => panic!("color {index} depends on the terminal's theme"),
        };
        let linear = parts.map(|part| {
            let part = f64::from(part) / 255.0;
            if part <= 0.04045 {
                part / 12.92
            } else {
                ((part + 0.055) / 1.055).powf(2.4)
            }
        });
        0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2]
    }

    #[test]
    fn colors_contrast_with_black_and_white() {
        for color in [RED, GREEN, BLUE, CYAN, MAGENTA, ORANGE, GRAY] {
            let light = luminance(color) + 0.05;
            let (on_black, on_white) = (light / 0.05, 1.05 / light);
            let least = on_black.min(on_white);
            assert!(least > 3.8, "{color:?}: {on_black:.1} and {on_white:.1}");
        }
    }
}
