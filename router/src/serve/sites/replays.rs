//! The replays of a site. It knows no era: its writes run in the mode that the namespace has when they arrive.

use duet_proto::{
    Action, Answer, DataRequest, Epoch, EpochId, Error, Mode, Op, Outcome, Stamp, TypedAction,
    deferred::{FreshResults, Handling, Mark, Replay},
    planted_bug,
};
use duet_typed::{Fault, Stored};
use tokio::time::Instant;

use super::{
    Moment, barrier, eventual,
    marks::{self, Marks},
};
use crate::serve::{Serving, dispatch, outbox::error_of};

/// Runs a replay that the node which knows the site has checked.
pub(crate) async fn replay(
    serving: &Serving,
    request: &DataRequest,
    replay: &Replay,
    deadline: Instant,
) -> Result<Answer, Error> {
    let cluster = &*serving.cluster;
    let fault = |fault: Fault| error_of(cluster, fault);
    let name = &request.namespace;
    let _turn = serving.site_replays.begin(cluster, name, replay)?;
    let mut barrier = barrier(name);
    barrier.options.namespace_id = request.options.namespace_id;
    barrier.tokens.clone_from(&request.tokens);
    let Moment { record, mut meta, view, .. } = Moment::after(serving, &barrier, deadline).await?;

    let mut replay = Replay { era: record.era(), ..replay.clone() };
    if replay.copies_refusals() {
        marks::fit_copies(&Stored::new(&*view, record.id), &mut replay).map_err(fault)?;
        return dispatch::run(serving, &replay.into_request(name.clone(), record.id), deadline).await;
    }

    let is_fresh = replay.writes.first().is_some_and(|write| matches!(write.handling, Handling::Fresh { .. }));
    if is_fresh && record.mode == Mode::Eventual {
        return Err(Error::EpochChanged { namespace: name.clone(), epoch: record.epoch, mode: record.mode });
    }
    let Marks { logged, highest, latest, latest_at, .. } =
        marks::read(&Stored::new(&*view, record.id), replay.mark, replay.node).map_err(fault)?;
    // Until the log has continued the series, a repetition of an eventual member may hide later puts.
    let mut eventual_until = if logged < highest.number && !is_fresh { highest.number } else { 0 };
    let mut goes_on = !request.options.is_series_closed;
    planted_bug!(cluster, ClosedSeriesGetLatestMark, goes_on = true);
    let mut mark = if goes_on && (record.mode == Mode::Eventual || eventual_until > 0) { latest } else { highest };
    planted_bug!(
        cluster,
        SiteMarksOfOneMode,
        if record.mode == Mode::Strong {
            (mark.number, eventual_until) = (logged, 0);
        }
    );
    let asked = Replay { writes: Vec::new(), ..replay };

    if !replay.writes.is_empty() && mark.number == replay.after {
        if mark.number == 0 {
            marks::check_room(&Stored::new(&*view, record.id), replay.node).map_err(fault)?;
        }
        // An eventual member may run a write whose mark has not reached this one.
        let mut has_ids = record.mode == Mode::Eventual || record.epoch > Epoch::FIRST;
        planted_bug!(cluster, SiteAdditionsWithoutIds, has_ids = false);
        if has_ids {
            give_ids(&mut replay);
        }

        let only_mends = record.mode == Mode::Strong && replay.writes[0].number <= eventual_until;
        if only_mends {
            replay.writes.retain(|write| write.number <= eventual_until);
        }
        let ran = if record.mode == Mode::Eventual || only_mends {
            eventual::run(serving, name, &record, replay, latest_at, deadline).await?
        } else {
            see_earlier_epochs(&mut replay, record.epoch);
            let request = Replay { after: logged, ..replay }.into_request(name.clone(), record.id);
            let answer = dispatch::run(serving, &request, deadline).await?;
            let Outcome::Value(found) = &answer.outcome else { return Ok(answer) };
            cluster.strong.write_applied(EpochId { namespace: record.id, epoch: record.epoch }).await;
            let ran = Mark::of(found.as_ref().map(|(_, value)| value))?;
            meta = answer.meta;
            ran
        };
        mark = std::cmp::max_by_key(ran, mark, |mark| mark.number);
    } else if record.mode == Mode::Eventual && record.copies > 1 && mark.number > 0 {
        // The site forgets the writes up to the mark. An earlier replay may have left them with too few copies.
        eventual::write_again(serving, name, &record, &replay, &mark, deadline).await?;
    }

    if is_fresh {
        return Ok(Answer {
            outcome: Outcome::Fresh(FreshResults { mark: mark.number, results: Vec::new() }.into()),
            meta,
        });
    }
    if !cluster.has_planted(crate::Planted::SiteRefusalsOfLastReplay) {
        marks::add_refusals(&Stored::new(&**cluster.strong.store(), record.id), &asked, &mut mark).map_err(fault)?;
    }
    Ok(Answer { outcome: Outcome::Value(Some((Stamp::default(), mark.value()))), meta })
}

/// Lets the log compare a value of an earlier epoch only with what the site had shown. An eventual version names a member as its
/// writer, so the log would take the site's own values for those of another client.
fn see_earlier_epochs(replay: &mut Replay, epoch: Epoch) {
    for write in &mut replay.writes {
        let Handling::Checked { terms, .. } = &mut write.handling else { continue };
        for seen in terms.seen.iter_mut().filter(|seen| seen.unchanged.is_some()) {
            seen.version = seen.version.max(Stamp { epoch, ..Stamp::default() });
        }
    }
}

/// Gives each addition an id, made of its ticket and its position.
fn give_ids(replay: &mut Replay) {
    let site = replay.node;
    for write in replay.writes.iter_mut().filter(|write| matches!(write.handling, Handling::Checked { .. })) {
        let number = write.number;
        for (at, change) in write.changes_mut().enumerate() {
            if let Action::Typed(TypedAction::Add(element, amount)) = change {
                let id = duet_proto::frame::encode(&(site, number, at));
                *change = Action::Typed(TypedAction::addition(element.clone(), *amount, Some(id)));
            }
        }
    }
}

/// Returns the request that runs some actions.
pub(super) fn batch(name: &duet_proto::NamespaceName, id: EpochId, actions: Vec<Action>) -> DataRequest {
    let mut request = DataRequest { epoch: id.epoch, ..DataRequest::new(name.clone(), Op::Batch { actions }) };
    request.options.namespace_id = Some(id.namespace);
    request
}
