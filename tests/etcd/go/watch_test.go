package clients

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// events describes changes as name=value, with the previous value behind it.
func (s *space) events(answer clientv3.WatchResponse) []string {
	s.Helper()
	s.must(answer.Err())
	found := []string{}
	for _, event := range answer.Events {
		text := strings.TrimPrefix(string(event.Kv.Key), s.prefix)
		if event.Type == clientv3.EventTypeDelete {
			text = "-" + text
		} else {
			text += "=" + string(event.Kv.Value)
		}
		if event.PrevKv != nil {
			text += "<" + string(event.PrevKv.Value)
		}
		found = append(found, text)
	}
	return found
}

func TestWatchShowsPreviousValues(t *testing.T) {
	s := open(t)
	first := s.put("a", "1")
	events := s.Watch(s.ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(first))
	s.equal(s.events(next(s, events)), []string{"a=1"})
	changed := s.put("a", "2")
	answer := next(s, events)
	s.equal(s.events(answer), []string{"a=2<1"})
	s.equal([]any{answer.Events[0].IsModify(), answer.Events[0].PrevKv.ModRevision}, []any{true, first})
	// Changes of one transaction arrive together.
	written, err := s.Txn(s.ctx).Then(clientv3.OpPut(s.key("b"), "1"), clientv3.OpDelete(s.key("a")), clientv3.OpPut(s.key("c"), "1")).Commit()
	s.must(err)
	answer = next(s, events)
	s.equal(len(s.events(answer)), 3)
	for _, event := range answer.Events {
		s.equal(event.Kv.ModRevision, written.Header.Revision)
		if event.Type == clientv3.EventTypeDelete {
			s.equal([]any{event.Kv.CreateRevision, event.Kv.Version, len(event.Kv.Value)}, []any{0, 0, 0})
			s.equal([]any{event.PrevKv.CreateRevision, event.PrevKv.ModRevision, event.PrevKv.Version}, []any{first, changed, 2})
		}
	}
	created := s.put("a", "3")
	answer = next(s, events)
	s.equal(s.events(answer), []string{"a=3"})
	s.equal([]any{answer.Events[0].IsCreate(), answer.Header.Revision}, []any{true, created})
}

func TestWatchFiltersAndStartsInTheFuture(t *testing.T) {
	s := open(t)
	now := s.put("a", "0")
	later := s.Watch(s.ctx, s.key("a"), clientv3.WithRev(now+3))
	deletes := s.Watch(s.ctx, s.key("a"), clientv3.WithFilterPut(), clientv3.WithRev(now))
	puts := s.Watch(s.ctx, s.key("a"), clientv3.WithFilterDelete(), clientv3.WithRev(now+1))
	from := s.Watch(s.ctx, s.key("b"), clientv3.WithRange(s.key("c")), clientv3.WithRev(now))
	revision := now
	for revision < now+3 {
		revision = s.put("a", fmt.Sprint(revision-now+1))
	}
	answer := next(s, later)
	s.equal(answer.Events[0].Kv.ModRevision >= now+3, true)
	s.equal(next(s, puts).Events[0].Kv.ModRevision, now+1)
	_, err := s.Delete(s.ctx, s.prefix, clientv3.WithPrefix())
	s.must(err)
	s.equal(s.events(next(s, deletes)), []string{"-a"})
	s.put("c", "1")
	s.put("b", "1")
	s.equal(s.events(next(s, from)), []string{"b=1"})
}

func TestWatchReportsProgress(t *testing.T) {
	s := open(t)
	first := s.Watch(s.ctx, s.key("a"), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
	second := s.Watch(s.ctx, s.key("b"), clientv3.WithCreatedNotify())
	s.equal([]any{next(s, first).Created, next(s, second).Created}, []any{true, true})
	s.put("a", "1")
	s.equal(s.events(next(s, first)), []string{"a=1"})
	// Neither watch has an event at this revision. A member that is behind reports an earlier revision, or nothing.
	elsewhere := s.put("c", "1")
	for _, events := range []clientv3.WatchChan{first, second} {
		s.until("the progress", func() bool {
			s.must(s.RequestProgress(s.ctx))
			answer := next(s, events)
			s.equal([]any{answer.IsProgressNotify(), len(answer.Events)}, []any{true, 0})
			return answer.Header.Revision >= elsewhere
		})
	}
}

// A report of progress says that all changes up to its revision have arrived.
func TestProgressNeverOvertakesChanges(t *testing.T) {
	s := open(t)
	const changes = 400
	events := s.Watch(s.ctx, s.key("k"), clientv3.WithCreatedNotify())
	next(s, events)
	writer, written := s.another(), make(chan error, 1)
	go func() {
		for i := range changes {
			if _, err := writer.Put(s.ctx, s.key("k"), fmt.Sprint(i)); err != nil {
				written <- err
				return
			}
		}
		written <- nil
	}()
	seen, complete := 0, int64(0)
	for seen < changes {
		s.must(s.RequestProgress(s.ctx))
		answer := next(s, events)
		for _, event := range answer.Events {
			s.equal(string(event.Kv.Value), seen)
			if event.Kv.ModRevision <= complete {
				s.Fatalf("a change of revision %d arrives after progress %d", event.Kv.ModRevision, complete)
			}
			seen++
		}
		if answer.IsProgressNotify() {
			complete = answer.Header.Revision
		}
	}
	s.must(next(s, written))
}

func TestWatchEndsAlone(t *testing.T) {
	s := open(t)
	ctx, cancel := context.WithCancel(s.ctx)
	first := s.Watch(ctx, s.key("a"), clientv3.WithCreatedNotify())
	second := s.Watch(s.ctx, s.key("a"), clientv3.WithCreatedNotify())
	next(s, first)
	next(s, second)
	cancel()
	ends(s, first)
	s.put("a", "1")
	s.equal(s.events(next(s, second)), []string{"a=1"})
	third := s.Watch(s.ctx, s.key("a"), clientv3.WithCreatedNotify())
	next(s, third)
	s.put("a", "2")
	s.equal(s.events(next(s, third)), []string{"a=2"})
}

func TestWatchFromACompactedRevisionFails(t *testing.T) {
	s := open(t)
	old := s.put("a", "1")
	s.put("a", "2")
	now := s.put("a", "3")
	following := s.Watch(s.ctx, s.key("a"), clientv3.WithRev(old))
	seen := 0
	for seen < 3 {
		seen += len(s.events(next(s, following)))
	}
	_, err := s.Compact(s.ctx, now, clientv3.WithCompactPhysical())
	s.must(err)
	_, err = s.Compact(s.ctx, now)
	s.fails(err, rpctypes.ErrCompacted)
	_, err = s.Get(s.ctx, s.key("a"), clientv3.WithRev(old))
	s.fails(err, rpctypes.ErrCompacted)
	_, err = s.Txn(s.ctx).Then(clientv3.OpPut(s.key("b"), "1"), clientv3.OpGet(s.key("a"), clientv3.WithRev(old))).Commit()
	s.fails(err, rpctypes.ErrCompacted)
	s.equal(s.get("b"), []string{})
	// The value of the compacted revision itself stays.
	s.equal(s.get("a", clientv3.WithRev(now)), []string{"a=3"})

	s.onEachMember("the compaction", func(member *clientv3.Client) bool {
		_, err := member.Get(s.ctx, s.key("a"), clientv3.WithRev(old), clientv3.WithSerializable())
		return errors.Is(err, rpctypes.ErrCompacted)
	})
	var answer clientv3.WatchResponse
	refused := s.Watch(s.ctx, s.key("a"), clientv3.WithRev(old))
	s.until("the refusal", func() bool { answer = next(s, refused); return answer.Canceled })
	s.fails(answer.Err(), rpctypes.ErrCompacted)
	s.equal(answer.CompactRevision >= now, true)
	ends(s, refused)
	// A watch that had seen these revisions continues.
	s.put("a", "4")
	s.equal(s.events(next(s, following)), []string{"a=4"})
}

// Changes that exceed the size of a message arrive in parts. The client library joins them, so this test reads the
// stream itself.
func TestWatchSplitsLargeMessages(t *testing.T) {
	s := open(t)
	const values, size = 12, 512 << 10
	large := strings.Repeat("x", size)
	first := s.put("0", large)
	for i := 1; i < values; i++ {
		s.put(fmt.Sprint(i), large)
	}
	joined, seen := s.Watch(s.ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithFragment(), clientv3.WithRev(first)), 0
	for seen < values {
		seen += len(next(s, joined).Events)
	}
	s.equal(seen, values)

	stream, err := pb.NewWatchClient(s.ActiveConnection()).Watch(s.ctx)
	s.must(err)
	s.must(stream.Send(create(&pb.WatchCreateRequest{Key: []byte(s.prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(s.prefix)), StartRevision: first, Fragment: true})))
	answer, err := stream.Recv()
	s.must(err)
	s.equal([]any{answer.Created, len(answer.Events)}, []any{true, 0})
	for seen = 0; seen < values; seen += len(answer.Events) {
		answer, err = stream.Recv()
		s.must(err)
		s.equal(proto.Size(answer) < 3<<20, true)
	}
	s.equal([]any{seen, answer.Fragment}, []any{values, false})
}

func create(request *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}}
}

// One stream carries many watches. Clients match its answers by their order and their numbers.
func TestWatchStreamAnswersInOrder(t *testing.T) {
	s := open(t)
	first := s.put("a", "1")
	s.everywhere(first)
	stream, err := pb.NewWatchClient(s.ActiveConnection()).Watch(s.ctx)
	s.must(err)
	receive := func() *pb.WatchResponse {
		s.Helper()
		answer, err := stream.Recv()
		s.must(err)
		return answer
	}
	key := []byte(s.key("a"))
	s.must(stream.Send(create(&pb.WatchCreateRequest{Key: key, StartRevision: first})))
	s.must(stream.Send(create(&pb.WatchCreateRequest{Key: key, WatchId: 7})))
	s.must(stream.Send(create(&pb.WatchCreateRequest{Key: key, WatchId: 7})))
	created, changes := []int64{}, 0
	for len(created) < 3 || changes < 1 {
		answer := receive()
		if !answer.Created {
			s.equal([]any{answer.WatchId, len(created) > 0, string(answer.Events[0].Kv.Value)}, []any{0, true, "1"})
			changes += len(answer.Events)
			continue
		}
		s.equal(answer.Header.Revision >= first, true)
		s.equal(answer.Canceled, len(created) == 2)
		created = append(created, answer.WatchId)
	}
	s.equal(created, []int64{0, 7, -1})

	cancel := func(id int64) *pb.WatchRequest {
		return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
	}
	// A watch that does not exist gets no answer.
	s.must(stream.Send(cancel(99)))
	s.must(stream.Send(cancel(0)))
	answer := receive()
	s.equal([]any{answer.WatchId, answer.Canceled, answer.Created, answer.CompactRevision}, []any{0, true, false, 0})
	s.put("a", "2")
	answer = receive()
	s.equal([]any{answer.WatchId, string(answer.Events[0].Kv.Value)}, []any{7, "2"})
}

func TestWatchOfAMemberWithALeaderStays(t *testing.T) {
	s := open(t)
	events := s.Watch(clientv3.WithRequireLeader(s.ctx), s.key("a"), clientv3.WithCreatedNotify())
	s.equal(next(s, events).Created, true)
	s.put("a", "1")
	s.equal(s.events(next(s, events)), []string{"a=1"})
	s.must(s.Watcher.Close())
	answer, open := <-events
	s.equal(open && answer.Err() == nil, false)
	s.equal(errors.Is(s.ctx.Err(), context.Canceled), false)
}
