//! Key exchange of `cargo madsim`, which keeps no secret and takes no time.
//!
//! Simulated faults break connections all the time, and each handshake would multiply four points
//! on Curve25519. No simulated peer listens in, so the exchange here only has to agree on a key.
//! The rest of the handshake is that of production, including the proof of the cluster's secret.
//!
//! Invariant: the exchange draws as many random bytes as X25519 and sends messages of the same
//! size, so a seed has the same events with both.

use snow::params::{CipherChoice, DHChoice, HashChoice, NoiseParams};
use snow::resolvers::{CryptoResolver, DefaultResolver, RingResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use snow::{Builder, Error};

const KEY_BYTES: usize = 32;

/// Replaces [`Builder::new`].
pub(super) fn new_builder<'a>(pattern: NoiseParams) -> Builder<'a> {
    Builder::with_resolver(pattern, Box::new(Resolver))
}

/// Selects the primitives of production, except for the key exchange.
struct Resolver;

impl CryptoResolver for Resolver {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        RingResolver.resolve_rng()
    }

    fn resolve_dh(&self, _: &DHChoice) -> Option<Box<dyn Dh>> {
        Some(Box::<OpenExchange>::default())
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        RingResolver.resolve_hash(choice).or_else(|| DefaultResolver.resolve_hash(choice))
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        RingResolver.resolve_cipher(choice).or_else(|| DefaultResolver.resolve_cipher(choice))
    }
}

/// Exchange in which each side sends its private key, and the shared key is the XOR of both.
#[derive(Default)]
struct OpenExchange {
    key: [u8; KEY_BYTES],
}

impl Dh for OpenExchange {
    fn name(&self) -> &'static str {
        "open"
    }

    fn pub_len(&self) -> usize {
        KEY_BYTES
    }

    fn priv_len(&self) -> usize {
        KEY_BYTES
    }

    fn set(&mut self, private_key: &[u8]) {
        self.key.copy_from_slice(private_key);
    }

    fn generate(&mut self, rng: &mut dyn Random) -> Result<(), Error> {
        rng.try_fill_bytes(&mut self.key)
    }

    fn pubkey(&self) -> &[u8] {
        &self.key
    }

    fn privkey(&self) -> &[u8] {
        &self.key
    }

    fn dh(&self, peer_key: &[u8], shared_key: &mut [u8]) -> Result<(), Error> {
        for (index, own_byte) in self.key.iter().enumerate() {
            shared_key[index] = own_byte ^ peer_key[index];
        }
        Ok(())
    }
}
