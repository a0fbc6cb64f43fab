//! Draws the test card. A frame is run-length encoded row by row, with four bytes per run: count, red, green and blue.

use std::{f64::consts::TAU, time::Duration};

use tokio::time::{MissedTickBehavior, interval};

use super::track::{Location, Track};

pub(super) const WIDTH: usize = 320;
pub(super) const HEIGHT: usize = 180;
pub(super) const FRAMES_PER_SECOND: u64 = 25;
const FRAMES_PER_GROUP: u64 = 5;

const BARS: [u32; 8] = [0xdf_e7_ea, 0xf0_c9_55, 0x62_c4_de, 0x4c_c3_8a, 0xc7_7d_d8, 0xe8_62_58, 0x45_6f_d0, 0x23_30_36];
const DARK: u32 = 0x0e_14_17;
const DIM: u32 = 0x33_44_4c;
const LIGHT: u32 = 0xff_ff_ff;
const AMBER: u32 = 0xf4_b8_60;

/// The digits and the colon, three pixels wide: an octal digit for each of five rows.
const GLYPHS: [u16; 11] =
    [0o75557, 0o26227, 0o71747, 0o71717, 0o55711, 0o74717, 0o74757, 0o71111, 0o75757, 0o75717, 0o02020];

/// Adds frames to a track forever.
pub(super) async fn play(track: &Track) {
    let mut ticks = interval(Duration::from_millis(1_000 / FRAMES_PER_SECOND));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for frame in 0..u64::MAX {
        ticks.tick().await;
        track.push(Location::of_frame(frame, FRAMES_PER_GROUP), draw(frame).encode().into());
    }
}

fn draw(frame: u64) -> Picture {
    let mut picture = Picture(vec![DARK; WIDTH * HEIGHT]);
    let bar = WIDTH / BARS.len();
    for (index, colour) in BARS.into_iter().enumerate() {
        picture.rectangle((index * bar, 0), (bar, 148), colour);
        picture.rectangle((index * bar, 148), (bar, 14), 0x1e_1e_1e * (index as u32 + 1));
    }
    let centre = (WIDTH / 2, 74);
    let second = frame / FRAMES_PER_SECOND;
    let part = frame % FRAMES_PER_SECOND;
    picture.disc(centre, 67, DARK);
    for dot in 0..FRAMES_PER_SECOND {
        let (right, up) = (TAU * dot as f64 / FRAMES_PER_SECOND as f64).sin_cos();
        let at = ((centre.0 as f64 + 58.0 * right).round() as usize, (centre.1 as f64 - 58.0 * up).round() as usize);
        picture.disc(at, 3, if (dot <= part) == second.is_multiple_of(2) { AMBER } else { DIM });
    }
    picture.text((centre.0 - 46, centre.1 - 7), &format!("{:02}:{:02}:{part:02}", second / 60 % 60, second % 60));
    let travel = WIDTH - bar;
    picture.rectangle(((frame as usize * 4 % (2 * travel)).abs_diff(travel), 168), (bar, 6), AMBER);
    picture
}

struct Picture(Vec<u32>);

impl Picture {
    fn rectangle(&mut self, (left, top): (usize, usize), (width, height): (usize, usize), colour: u32) {
        for row in top..top + height {
            self.0[row * WIDTH + left..][..width].fill(colour);
        }
    }

    fn disc(&mut self, (x, y): (usize, usize), radius: usize, colour: u32) {
        for row in y - radius..=y + radius {
            let half = (radius * (radius + 1) - row.abs_diff(y).pow(2)).isqrt();
            self.rectangle((x - half, row), (2 * half + 1, 1), colour);
        }
    }

    fn text(&mut self, (left, top): (usize, usize), digits: &str) {
        const SCALE: usize = 3;
        for (index, digit) in digits.bytes().enumerate() {
            for pixel in (0..15).filter(|pixel| GLYPHS[usize::from(digit - b'0')] >> (14 - pixel) & 1 == 1) {
                self.rectangle(
                    (left + (4 * index + pixel % 3) * SCALE, top + pixel / 3 * SCALE),
                    (SCALE, SCALE),
                    LIGHT,
                );
            }
        }
    }

    fn encode(&self) -> Vec<u8> {
        let runs = self.0.chunk_by(u32::eq).flat_map(|run| run.chunks(u8::MAX.into()));
        runs.flat_map(|run| ((run.len() as u32) << 24 | run[0]).to_be_bytes()).collect()
    }
}
