//! ECDHE on the curve P-521, which `ring` lacks.
//!
//! In TLS 1.2 a server may use a P-521 certificate only if the client lists that curve among its
//! key exchange groups. Apache ZooKeeper uses TLS 1.2 between servers by default.

use openssl::bn::BigNumContext;
use openssl::derive::Deriver;
use openssl::ec::{EcGroup, EcKey, EcPoint, PointConversionForm};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

/// First byte of an uncompressed point, the only form that TLS allows.
const UNCOMPRESSED: u8 = 4;

/// The key exchange group `secp521r1`.
#[derive(Debug)]
pub(super) struct P521;

impl SupportedKxGroup for P521 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        match EphemeralKey::generate() {
            Ok(key) => Ok(Box::new(key)),
            Err(_) => Err(Error::General("failed to generate a P-521 key".to_owned())),
        }
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

struct EphemeralKey {
    curve: EcGroup,
    private: PKey<Private>,
    public: Vec<u8>,
}

impl EphemeralKey {
    fn generate() -> Result<Self, ErrorStack> {
        let curve = EcGroup::from_curve_name(Nid::SECP521R1)?;
        let key = EcKey::generate(&curve)?;
        let (form, mut context) = (PointConversionForm::UNCOMPRESSED, BigNumContext::new()?);
        Ok(Self {
            public: key.public_key().to_bytes(&curve, form, &mut context)?,
            private: key.try_into()?,
            curve,
        })
    }

    fn derive(&self, peer: &[u8]) -> Result<Vec<u8>, ErrorStack> {
        let mut context = BigNumContext::new()?;
        let point = EcPoint::from_bytes(&self.curve, peer, &mut context)?;
        let peer = PKey::from_ec_key(EcKey::from_public_key(&self.curve, &point)?)?;
        let mut deriver = Deriver::new(&self.private)?;
        // This also checks that the point is on the curve.
        deriver.set_peer(&peer)?;
        deriver.derive_to_vec()
    }
}

impl ActiveKeyExchange for EphemeralKey {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        let is_uncompressed = peer.first() == Some(&UNCOMPRESSED);
        match is_uncompressed.then(|| self.derive(peer)) {
            Some(Ok(secret)) => Ok(secret.into()),
            _ => Err(PeerMisbehaved::InvalidKeyShare.into()),
        }
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_derive_one_secret_and_invalid_points_are_rejected() {
        let (one, two) = (P521.start().unwrap(), P521.start().unwrap());
        let (first, mut second) = (one.pub_key().to_vec(), two.pub_key().to_vec());
        let secrets = [one.complete(&second), two.complete(&first)].map(Result::unwrap);
        assert_eq!(secrets[0].secret_bytes(), secrets[1].secret_bytes());
        second[70] ^= 1;
        for invalid in [&second[..], &[0], &[]] {
            assert!(P521.start().unwrap().complete(invalid).is_err());
        }
    }
}
