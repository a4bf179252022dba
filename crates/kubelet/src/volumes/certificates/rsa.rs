//! Generates RSA keys from random probable primes (FIPS 186-5, A.1.3), which `ring` cannot do.
//!
//! The arithmetic does not run in constant time. That is tolerable only because it sees each key once. Signing is left
//! to `ring`, which also checks that a key is consistent.

use num_bigint::BigUint;
use rand::Rng;

const PUBLIC_EXPONENT: u32 = 65_537;

/// Candidates are first divided by the odd numbers below this, which is much cheaper than a Miller-Rabin round.
const TRIAL_DIVISOR_LIMIT: u32 = 2048;

/// For random candidates of 1536 bits or more, FIPS 186-5 (table B.1) requires 4 rounds.
const MILLER_RABIN_ROUNDS: usize = 8;

/// Returns a new key as a DER-encoded `RSAPrivateKey` (RFC 8017). `bits` must be a multiple of 16.
pub(super) fn generate(bits: usize) -> Vec<u8> {
    let e = BigUint::from(PUBLIC_EXPONENT);

    // Fewer than one attempt in 30,000 fails, because `e` divides `p - 1` or `q - 1`.
    loop {
        let p = random_prime(bits / 16);
        let q = random_prime(bits / 16);
        let Some(d) = e.modinv(&((&p - 1u32) * (&q - 1u32))) else { continue };
        let Some(q_inverse) = q.modinv(&p) else { continue };

        let n = &p * &q;
        let d_p = &d % (&p - 1u32);
        let d_q = &d % (&q - 1u32);
        return yasna::construct_der(|writer| {
            writer.write_sequence(|fields| {
                fields.next().write_u8(0);
                for number in [&n, &e, &d, &p, &q, &d_p, &d_q, &q_inverse] {
                    fields.next().write_bigint_bytes(&number.to_bytes_be(), true);
                }
            });
        });
    }
}

/// Returns a prime whose top two bits are set, so that the product of two has the full length.
fn random_prime(bytes: usize) -> BigUint {
    // On average, one in 710 odd numbers of 2048 bits is prime.
    loop {
        let mut candidate = random_number(bytes);
        let bits = bytes as u64 * 8;
        for bit in [0, bits - 2, bits - 1] {
            candidate.set_bit(bit, true);
        }

        let has_small_factor = (3..TRIAL_DIVISOR_LIMIT).step_by(2).any(|divisor| &candidate % divisor == BigUint::ZERO);
        if !has_small_factor && is_probable_prime(&candidate) {
            return candidate;
        }
    }
}

/// Runs the Miller-Rabin test on an odd number above 3.
fn is_probable_prime(candidate: &BigUint) -> bool {
    let one = BigUint::from(1u32);
    let minus_one = candidate - 1u32;
    let twos = minus_one.trailing_zeros().unwrap_or_default();
    let odd_part = &minus_one >> twos;

    (0..MILLER_RABIN_ROUNDS).all(|_| {
        // The surplus bytes make the bias of the remainder negligible.
        let base = random_number(candidate.bits() as usize / 8 + 16) % (candidate - 3u32) + 2u32;
        let mut power = base.modpow(&odd_part, candidate);
        if power == one {
            return true;
        }

        for _ in 0..twos {
            if power == minus_one {
                return true;
            }
            power = &power * &power % candidate;
        }
        false
    })
}

fn random_number(bytes: usize) -> BigUint {
    let mut digits = vec![0; bytes];
    rand::rng().fill_bytes(&mut digits);
    BigUint::from_bytes_be(&digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_primes_from_composites() {
        let mersenne = |exponent: u32| (BigUint::from(1u32) << exponent) - 1u32;
        for prime in [BigUint::from(65_537u32), BigUint::from(0xffff_ffff_0000_0001u64), mersenne(521)] {
            assert!(is_probable_prime(&prime), "{prime}");
        }

        // The first is a Carmichael number, which passes Fermat's test for almost every base.
        let carmichael = BigUint::from(211u32 * 421 * 631);
        for composite in [carmichael, mersenne(523), mersenne(521) * mersenne(127)] {
            assert!((0..4).any(|_| !is_probable_prime(&composite)), "{composite}");
        }
    }
}
