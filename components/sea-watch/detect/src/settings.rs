/// Detector settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// False-alarm probability per pixel of empty water, from 10⁻⁸ to 10⁻².
    pub pfa: f64,
    /// Maximum brightness of water in any band, from 0 to 255.
    pub water_max: u8,
    /// Maximum size of a target, in pixels. Larger bright blobs are masked.
    pub target_pixels_max: u32,
    /// Radius of the guard window, in pixels: the area around the tested pixel that may belong to the same
    /// target.
    pub guard: usize,
    /// Radius of the training window around the tested pixel, in pixels.
    pub training: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { pfa: 1e-5, water_max: 45, target_pixels_max: 12, guard: 3, training: 12 }
    }
}

/// An error for a setting that is out of range.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum SettingsError {
    /// [`Settings::pfa`] is out of range.
    #[error("pfa is {0}: choose a false-alarm probability from 1e-8 to 1e-2")]
    Pfa(f64),
    /// [`Settings::guard`] is not less than [`Settings::training`], or the training window is too large.
    #[error("guard {guard} and training {training}: choose guard < training <= {TRAINING_MAX}")]
    Windows {
        /// The configured guard radius.
        guard: usize,
        /// The configured training radius.
        training: usize,
    },
}

/// Maximum radius of the training window. A larger window would overflow the packed sums.
const TRAINING_MAX: usize = 15;

impl Settings {
    /// Checks that every setting is within its range.
    pub fn check(&self) -> Result<(), SettingsError> {
        if !(1e-8..=1e-2).contains(&self.pfa) {
            return Err(SettingsError::Pfa(self.pfa));
        }
        if self.guard >= self.training || self.training > TRAINING_MAX {
            let Self { guard, training, .. } = *self;
            return Err(SettingsError::Windows { guard, training });
        }
        Ok(())
    }
}
