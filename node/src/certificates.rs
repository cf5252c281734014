//! The state of a node's certificates: when they expire, and why a replacement could not be used.

use std::{fmt, sync::Arc};

use duet_proto::{Certificate, CertificateEnd, CertificateStatus, readable};
use duet_store::NodeClock;
use duet_transport::{CertificateAuthority, Tls};
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Unit,
};

/// The state of a node's certificates, for metrics and status. Clones share it.
#[derive(Clone)]
pub(crate) struct Certificates {
    state: Arc<Mutex<State>>,
    clock: Arc<NodeClock>,
}

#[derive(Default)]
struct State {
    status: CertificateStatus,
    /// The certificate that expires first, in the node's certificate file and among the
    /// authorities.
    ends: Vec<CertificateEnd>,
    renewed: u64,
    refused: u64,
    /// The authority for which this node signs.
    authority: Option<Arc<CertificateAuthority>>,
    renewal_fault: Option<String>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificates")
    }
}

impl Certificates {
    pub(crate) fn new(tls: &Tls, clock: Arc<NodeClock>) -> Certificates {
        let state = State { status: status(tls), ends: tls.ends().to_vec(), ..State::default() };
        Certificates { state: Arc::new(state.into()), clock }
    }

    /// Counts a replacement, and shows its certificates from now on.
    pub(crate) fn renewed(&self, tls: &Tls) {
        let mut state = self.lock();
        state.status = status(tls);
        state.ends = tls.ends().to_vec();
        state.renewed += 1;
    }

    /// Counts a replacement that cannot be used, and keeps the reason for the status.
    pub(crate) fn refused(&self, why: String) {
        let mut state = self.lock();
        state.status.fault = Some(why);
        state.refused += 1;
    }

    pub(crate) fn set_authority(&self, authority: Option<CertificateAuthority>) {
        self.lock().authority = authority.map(Arc::new);
    }

    pub(crate) fn authority(&self) -> Option<Arc<CertificateAuthority>> {
        self.lock().authority.clone()
    }

    pub(crate) fn set_renewal_fault(&self, fault: Option<String>) {
        self.lock().renewal_fault = fault;
    }

    /// Returns the reason why certificates are not renewed, although they should be.
    pub(crate) fn renewal_fault(&self) -> Option<String> {
        self.lock().renewal_fault.clone()
    }

    pub(crate) fn status(&self) -> CertificateStatus {
        self.lock().status.clone()
    }

    /// Returns the certificates that expire first: one of the node's file, and one authority.
    pub(crate) fn ends(&self) -> Vec<CertificateEnd> {
        self.lock().ends.clone()
    }

    /// Checks that other nodes and clients can still connect.
    ///
    /// # Errors
    /// If a certificate in the node's file has expired.
    pub(crate) fn usable(&self) -> Result<(), String> {
        let now = self.now();
        let expired = |end: &&CertificateEnd| end.certificate == Certificate::Node && end.until < now;
        match self.lock().ends.iter().find(expired) {
            Some(end) => Err(ending(end, end.until - now)),
            None => Ok(()),
        }
    }

    /// Returns a warning for each certificate that expires soon or has expired.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let now = self.now();
        self.lock().ends.iter().filter(|end| end.is_near(now)).map(|end| ending(end, end.until - now)).collect()
    }

    /// Returns the date in seconds since 1970. Only a certificate that has ended before it has expired for certain.
    fn now(&self) -> i64 {
        self.clock.present().earliest
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn status(tls: &Tls) -> CertificateStatus {
    CertificateStatus {
        expires: tls.expires(),
        authority_expires: tls.authority_expires(),
        revoked: tls.revoked().len() as u64,
        fault: None,
    }
}

/// Returns the lines that `--check-config` prints about valid certificates: warnings, the number of
/// revoked certificates, and remarks about their list.
pub(crate) fn summary(tls: &Tls, has_list: bool) -> Vec<String> {
    let now = tls.calendar().now().likely;
    let near = tls.ends().iter().filter(|end| end.is_near(now));
    let mut lines: Vec<_> = near.map(|end| format!("warning: {}", ending(end, end.until - now))).collect();
    if has_list {
        lines.push(format!("revoked certificates: {}", tls.revoked().len()));
    }
    lines.extend(tls.revoked().remarks().iter().map(|remark| format!("note: {remark}")));
    lines
}

fn label(certificate: Certificate) -> &'static str {
    match certificate {
        Certificate::Node => "node",
        Certificate::Authority => "authority",
    }
}

fn ending(end: &CertificateEnd, left: i64) -> String {
    let what = match end.intermediate {
        true => format!("the intermediate authority {:?} in the node's certificate file", end.name),
        false => format!("the {}'s certificate", label(end.certificate)),
    };
    if left < 0 { format!("{what} has expired") } else { format!("{what} expires in {}", readable::left(left)) }
}

impl Collector for Certificates {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let (status, ends, renewed, refused) = {
            let state = self.lock();
            (state.status.clone(), state.ends.clone(), state.renewed, state.refused)
        };
        let now = self.now();
        let expires: fn(&CertificateEnd, i64) -> i64 = |end, now| end.until - now;
        for (name, help, value) in [
            ("certificate_expires", "Time until the certificate expires; negative afterwards", expires),
            ("certificate_lifetime", "Length of the certificate's validity period", |end, _| end.lifetime_s()),
        ] {
            let mut family = out.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
            for end in &ends {
                let labels = [("certificate", label(end.certificate))];
                ConstGauge::new(value(end, now)).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Certificates read while the node was running, by outcome";
        let mut family = out.encode_descriptor("certificate_renewals", help, None, MetricType::Counter)?;
        for (outcome, count) in [("used", renewed), ("refused", refused)] {
            ConstCounter::new(count).encode(family.encode_family(&[("outcome", outcome)])?)?;
        }
        for (name, help, value) in [
            (
                "certificate_fault",
                "1 if the certificates in the files cannot be used and the node keeps the previous ones",
                u64::from(status.fault.is_some()),
            ),
            (
                "certificate_renewal_fault",
                "1 while the automatic renewal fails",
                self.renewal_fault().is_some().into(),
            ),
            ("certificates_revoked", "Entries in the list of revoked certificates", status.revoked),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(out.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    #[test]
    fn warnings_name_the_certificate_and_the_time_left() {
        let told = |certificate, intermediate, left| {
            let end = CertificateEnd { certificate, name: "Issuing CA".into(), intermediate, from: 0, until: 0 };
            ending(&end, left)
        };
        let node = |left| told(Certificate::Node, false, left);
        assert_eq!(node(12 * DAY + 5), "the node's certificate expires in 12 days");
        assert_eq!(node(2 * DAY - 1), "the node's certificate expires in 47 hours");
        assert_eq!(node(3600), "the node's certificate expires in 1 hour");
        assert_eq!(node(0), "the node's certificate expires in less than an hour");
        assert_eq!(told(Certificate::Authority, false, -1), "the authority's certificate has expired");
        assert_eq!(
            told(Certificate::Node, true, DAY),
            "the intermediate authority \"Issuing CA\" in the node's certificate file expires in 24 hours"
        );
    }
}
