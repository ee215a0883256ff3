//! Detects the instruction sets of this machine. Map functions are compiled once for each instruction set.

/// The instruction set that a map function is compiled for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isa {
    /// Only the baseline instructions of the target.
    Portable,
    /// x86-64's baseline.
    Sse2,
    /// AVX2 with BMI1, BMI2, LZCNT and POPCNT.
    Avx2,
    /// AVX-512 F, BW, VL, VBMI and VBMI2, in addition to the features of `Avx2`.
    Avx512,
}

impl Isa {
    /// The best instruction set of this machine. `GRISTMILL_ISA` (portable, sse2, avx2, avx512) selects a less capable
    /// one, so that results or speed can be compared.
    pub fn best() -> Self {
        let available = Self::available();
        let best = available.last().copied().unwrap_or(Self::Portable);
        let requested = std::env::var("GRISTMILL_ISA").unwrap_or_default();
        let is_requested = |isa: &Self| format!("{isa:?}").eq_ignore_ascii_case(&requested);
        available.into_iter().find(is_requested).unwrap_or(best)
    }

    /// All instruction sets of this machine, from the least to the most capable.
    pub fn available() -> Vec<Self> {
        #[allow(unused_mut)]
        let mut available = vec![Self::Portable];
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        {
            use std::arch::is_x86_feature_detected as has;
            available.push(Self::Sse2);
            let has_avx2 = has!("avx2") && has!("bmi1") && has!("bmi2") && has!("lzcnt") && has!("popcnt");
            let has_avx512 =
                has!("avx512f") && has!("avx512bw") && has!("avx512vl") && has!("avx512vbmi") && has!("avx512vbmi2");
            if has_avx2 {
                available.push(Self::Avx2);
            }
            if has_avx2 && has_avx512 {
                available.push(Self::Avx512);
            }
        }
        available
    }
}
