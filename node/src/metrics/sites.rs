//! The sites that a node has served, or the link of a site.

use std::fmt;

use duet_proto::sites::{Contact, UplinkStatus};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
    registry::Unit,
};

/// Returns the contacts of a node, and its link if it is a site.
pub(crate) struct Sites<F>(pub(crate) F);

impl<F> fmt::Debug for Sites<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sites")
    }
}

impl<F: Fn() -> Option<(Vec<Contact>, Option<UplinkStatus>)> + Send + Sync + 'static> Collector for Sites<F> {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some((mut contacts, link)) = self.0() else { return Ok(()) };
        contacts.dedup_by(|earlier, latest| earlier.site == latest.site);
        of_sites(&mut out, &contacts)?;
        of_link(&mut out, link)
    }
}

fn of_sites(out: &mut DescriptorEncoder<'_>, contacts: &[Contact]) -> fmt::Result {
    // Only the node that serves a site knows its present backlog.
    let mut gauge = |name, help, unit: Option<&Unit>, value: &dyn Fn(&Contact) -> Option<u64>| {
        let mut family = out.encode_descriptor(name, help, unit, MetricType::Gauge)?;
        contacts.iter().filter_map(|contact| Some((contact, value(contact)?))).try_for_each(|(contact, value)| {
            ConstGauge::new(value).encode(family.encode_family(&[("site", contact.site.as_str())])?)
        })
    };
    let help = "Time of the last request of a site to this node, since 1970";
    gauge("site_contact_timestamp", help, Some(&Unit::Seconds), &|contact| Some(contact.last_ms / 1000))?;
    let help = "Writes that wait at a connected site";
    gauge("site_waiting", help, None, &|contact| contact.is_connected.then_some(contact.report.waiting))?;
    let help = "Refused writes that a connected site lists";
    gauge("site_refused", help, None, &|contact| contact.is_connected.then_some(contact.report.refused))?;

    let help = "1 for each site that is connected to this node, with its version";
    let mut family = out.encode_descriptor("site_connected", help, None, MetricType::Gauge)?;
    for Contact { site, report, .. } in contacts.iter().filter(|contact| contact.is_connected) {
        // The text comes from the site, and the encoder escapes nothing.
        let version = report.version.replace(|c: char| !c.is_ascii_alphanumeric() && !" .-+()".contains(c), "?");
        ConstGauge::new(1)
            .encode(family.encode_family(
                &[("site", site), ("version", &version)].map(|(name, text)| (name, text.as_str())),
            )?)?;
    }
    Ok(())
}

fn of_link(out: &mut DescriptorEncoder<'_>, link: Option<UplinkStatus>) -> fmt::Result {
    let help = "At a site: 1 if it is connected to its centre";
    let mut family = out.encode_descriptor("centre_connected", help, None, MetricType::Gauge)?;
    link.iter().try_for_each(|link| {
        let connected = ConstGauge::new(u64::from(link.connected_to.is_some()));
        connected.encode(family.encode_family(&[("site", link.site.as_str())])?)
    })
}
