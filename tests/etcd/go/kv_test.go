package clients

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestRevisionsAndVersionsCountWrites(t *testing.T) {
	s := open(t)
	first := s.put("a", "1")
	second := s.put("a", "2")
	s.equal(second > first, true)
	answer, err := s.Get(s.ctx, s.key("a"))
	s.must(err)
	kv := answer.Kvs[0]
	s.equal([]int64{kv.CreateRevision, kv.ModRevision, kv.Version}, []int64{first, second, 2})
	s.equal(answer.Header.Revision >= second, true)
	s.equal(answer.Header.ClusterId != 0 && answer.Header.MemberId != 0 && answer.Header.RaftTerm != 0, true)

	removed, err := s.Delete(s.ctx, s.key("a"), clientv3.WithPrevKV())
	s.must(err)
	s.equal([]any{removed.Deleted, string(removed.PrevKvs[0].Value), removed.PrevKvs[0].Version}, []any{1, "2", 2})
	none, err := s.Delete(s.ctx, s.key("a"))
	s.must(err)
	s.equal(none.Deleted, 0)

	third := s.put("a", "3")
	answer, err = s.Get(s.ctx, s.key("a"))
	s.must(err)
	s.equal([]int64{answer.Kvs[0].CreateRevision, answer.Kvs[0].Version}, []int64{third, 1})
	s.equal(s.get("a", clientv3.WithRev(first)), []string{"a=1"})
	s.equal(s.get("a", clientv3.WithRev(removed.Header.Revision)), []string{})

	replaced, err := s.Put(s.ctx, s.key("a"), "4", clientv3.WithPrevKV())
	s.must(err)
	s.equal(string(replaced.PrevKv.Value), "3")
	_, err = s.Put(s.ctx, s.key("a"), "", clientv3.WithIgnoreValue())
	s.must(err)
	answer, err = s.Get(s.ctx, s.key("a"))
	s.must(err)
	s.equal([]any{string(answer.Kvs[0].Value), answer.Kvs[0].Version}, []any{"4", 3})
}

func TestRangesSortFilterAndCount(t *testing.T) {
	s := open(t)
	revisions := []int64{}
	for _, entry := range []string{"b=2", "a=3", "d=1", "c=4"} {
		name, value, _ := strings.Cut(entry, "=")
		revisions = append(revisions, s.put(name, value))
	}
	s.everywhere(s.put("d", "1"))
	by, limit := clientv3.WithSort, clientv3.WithLimit
	for _, each := range []struct {
		expected string
		more     bool
		options  []clientv3.OpOption
	}{
		{"a=3 b=2 c=4 d=1", false, nil},
		{"a=3 b=2 c=4 d=1", false, []clientv3.OpOption{clientv3.WithSerializable()}},
		{"d=1 c=4 b=2 a=3", false, []clientv3.OpOption{by(clientv3.SortByKey, clientv3.SortDescend)}},
		{"d=1 b=2 a=3 c=4", false, []clientv3.OpOption{by(clientv3.SortByValue, clientv3.SortAscend)}},
		{"c=4 d=1 a=3 b=2", false, []clientv3.OpOption{by(clientv3.SortByCreateRevision, clientv3.SortDescend)}},
		{"b=2 a=3 c=4 d=1", false, []clientv3.OpOption{by(clientv3.SortByModRevision, clientv3.SortNone)}},
		{"d=1", true, []clientv3.OpOption{by(clientv3.SortByVersion, clientv3.SortDescend), limit(1)}},
		{"a=3 b=2", true, []clientv3.OpOption{limit(2)}},
		{"a=3 b=2 c=4 d=1", false, []clientv3.OpOption{limit(4)}},
		{"a= b= c= d=", false, []clientv3.OpOption{clientv3.WithKeysOnly()}},
		{"", false, []clientv3.OpOption{clientv3.WithCountOnly()}},
		{"a=3 c=4 d=1", false, []clientv3.OpOption{clientv3.WithMinModRev(revisions[1])}},
		{"a=3 b=2", false, []clientv3.OpOption{clientv3.WithMaxModRev(revisions[1])}},
		{"c=4 d=1", false, []clientv3.OpOption{clientv3.WithMinCreateRev(revisions[2])}},
		{"a=3 b=2 d=1", false, []clientv3.OpOption{clientv3.WithMaxCreateRev(revisions[2])}},
		{"b=2", false, []clientv3.OpOption{clientv3.WithMaxCreateRev(revisions[0]), limit(1)}},
	} {
		answer, err := s.Get(s.ctx, s.prefix, append(each.options, clientv3.WithPrefix())...)
		s.must(err)
		s.equal(strings.Join(s.shown(answer), " "), each.expected)
		s.equal(answer.More, each.more)
		// Neither a limit nor a filter changes the count.
		s.equal(answer.Count, 4)
	}
	s.equal(s.get("b", clientv3.WithRange(s.key("d"))), []string{"b=2", "c=4"})
	s.equal(s.get("c", clientv3.WithFromKey(), limit(2)), []string{"c=4", "d=1"})
	s.equal(s.get("d", clientv3.WithRange(s.key("b"))), []string{})
}

// Pages of one revision are a snapshot, whatever others write meanwhile.
func TestPagesOfOneRevisionAreASnapshot(t *testing.T) {
	s := open(t)
	const keys, page = 3000, 250
	name := func(i int) string { return fmt.Sprintf("item/%05d", i) }
	s.fill("item/%05d", keys)

	var stop atomic.Bool
	var written atomic.Int32
	writers := make(chan error, 2)
	for writer := range 2 {
		client := s.another()
		go func() {
			for i := writer; !stop.Load(); i += 7 {
				var err error
				switch key := s.key(name(i % keys)); i % 3 {
				case 0:
					_, err = client.Put(s.ctx, key, "new")
				case 1:
					_, err = client.Delete(s.ctx, key)
				default:
					_, err = client.Put(s.ctx, key+"/added", "new")
				}
				if err != nil {
					writers <- err
					return
				}
				written.Add(1)
			}
			writers <- nil
		}()
	}

	options := []clientv3.OpOption{clientv3.WithRange(clientv3.GetPrefixRangeEnd(s.key("item/"))), clientv3.WithLimit(page)}
	before := written.Load()
	first, err := s.Get(s.ctx, s.key("item/"), options...)
	s.must(err)
	snapshot := clientv3.WithRev(first.Header.Revision)
	seen, answer := append([]string{}, s.shown(first)...), first
	for answer.More {
		// Writers get ahead between two pages.
		s.until("a write", func() bool { return written.Load() > before })
		before = written.Load()
		last := string(answer.Kvs[len(answer.Kvs)-1].Key)
		answer, err = s.Get(s.ctx, last+"\x00", append(options, snapshot)...)
		s.must(err)
		seen = append(seen, s.shown(answer)...)
		s.equal(answer.Header.Revision > first.Header.Revision, true)
		s.equal(answer.Count, first.Count-int64(len(seen)-len(answer.Kvs)))
	}
	stop.Store(true)
	s.must(next(s, writers))
	s.must(next(s, writers))

	s.equal(len(seen), first.Count)
	whole, err := s.Get(s.ctx, s.key("item/"), clientv3.WithPrefix(), snapshot)
	s.must(err)
	s.equal(strings.Join(seen, " "), strings.Join(s.shown(whole), " "))
}

func TestTransactionsCompareFiveTargets(t *testing.T) {
	s := open(t)
	lease, err := s.Grant(s.ctx, 60)
	s.must(err)
	created := s.put("k", "b", clientv3.WithLease(lease.ID))
	changed := s.put("k", "m", clientv3.WithLease(lease.ID))
	key := s.key("k")
	for _, each := range []struct {
		target func(string) clientv3.Cmp
		lower  any
		actual any
		higher any
	}{
		{clientv3.Value, "a", "m", "z"},
		{clientv3.Version, 1, 2, 3},
		{clientv3.CreateRevision, created - 1, created, created + 1},
		{clientv3.ModRevision, changed - 1, changed, changed + 1},
		{func(key string) clientv3.Cmp { return clientv3.LeaseValue(key) }, lease.ID - 1, lease.ID, lease.ID + 1},
	} {
		holds := func(operator string, value any) bool {
			answer, err := s.Txn(s.ctx).If(clientv3.Compare(each.target(key), operator, value)).Commit()
			s.must(err)
			return answer.Succeeded
		}
		for _, value := range []any{each.lower, each.actual, each.higher} {
			s.equal(holds("=", value), value == each.actual)
			s.equal(holds("!=", value), value != each.actual)
			s.equal(holds(">", value), value == each.lower)
			s.equal(holds("<", value), value == each.higher)
		}
	}

	// A key that does not exist has zeros, and no value.
	absent := s.key("absent")
	for i, each := range []struct {
		compare  clientv3.Cmp
		expected bool
	}{
		{clientv3.Compare(clientv3.Version(absent), "=", 0), true},
		{clientv3.Compare(clientv3.CreateRevision(absent), "=", 0), true},
		{clientv3.Compare(clientv3.ModRevision(absent), "<", 1), true},
		{clientv3.Compare(clientv3.LeaseValue(absent), "=", 0), true},
		{clientv3.Compare(clientv3.Value(absent), "=", ""), false},
		{clientv3.Compare(clientv3.Value(absent), "!=", "x"), false},
	} {
		answer, err := s.Txn(s.ctx).If(each.compare).Commit()
		s.must(err)
		s.equal([]any{i, answer.Succeeded}, []any{i, each.expected})
	}
}

// A compare of a range holds if it holds for every key in it.
func TestTransactionsCompareRanges(t *testing.T) {
	s := open(t)
	s.put("r/1", "x")
	last := s.put("r/2", "x")
	holds := func(compares ...clientv3.Cmp) bool {
		answer, err := s.Txn(s.ctx).If(compares...).Then(clientv3.OpGet(s.key("r/1"))).Else(clientv3.OpGet(s.key("r/2"))).Commit()
		s.must(err)
		s.equal(len(answer.Responses), 1)
		found := answer.Responses[0].GetResponseRange().Kvs[0]
		s.equal(strings.HasSuffix(string(found.Key), "1"), answer.Succeeded)
		return answer.Succeeded
	}
	all, none := s.key("r/"), s.key("none/")
	s.equal(holds(clientv3.Compare(clientv3.Value(all), "=", "x").WithPrefix()), true)
	s.equal(holds(clientv3.Compare(clientv3.ModRevision(all), "<", last+1).WithPrefix()), true)
	s.equal(holds(clientv3.Compare(clientv3.ModRevision(all), "<", last).WithPrefix()), false)
	s.equal(holds(clientv3.Compare(clientv3.ModRevision(all), "<", last).WithRange(s.key("r/2"))), true)
	s.equal(holds(clientv3.Compare(clientv3.CreateRevision(none), "=", 0).WithPrefix()), true)
	s.equal(holds(clientv3.Compare(clientv3.CreateRevision(none), ">", 0).WithPrefix()), false)
	s.equal(holds(clientv3.Compare(clientv3.Value(all), "=", "x").WithPrefix(), clientv3.Compare(clientv3.Version(all), ">", 1).WithPrefix()), false)
	s.equal(holds(), true)
}

func TestTransactionsNest(t *testing.T) {
	s := open(t)
	a, b, c := s.key("a"), s.key("b"), s.key("c")
	exists := func(key string) []clientv3.Cmp {
		return []clientv3.Cmp{clientv3.Compare(clientv3.Version(key), ">", 0)}
	}
	// All branches are chosen before the first operation: the inner compare of a does not see the write before it.
	answer, err := s.Txn(s.ctx).Then(
		clientv3.OpPut(a, "1"),
		clientv3.OpTxn(exists(a), []clientv3.Op{clientv3.OpPut(b, "then")}, []clientv3.Op{clientv3.OpPut(b, "else"), clientv3.OpGet(a), clientv3.OpGet(b)}),
		clientv3.OpTxn(exists(c), nil, []clientv3.Op{
			clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut(c, "deep"), clientv3.OpDelete(s.key("none"))}, nil),
		}),
		clientv3.OpGet(s.prefix, clientv3.WithPrefix()),
	).Commit()
	s.must(err)
	s.equal([]any{answer.Succeeded, len(answer.Responses)}, []any{true, 4})
	inner := answer.Responses[1].GetResponseTxn()
	s.equal([]any{inner.Succeeded, len(inner.Responses)}, []any{false, 3})
	s.equal(string(inner.Responses[1].GetResponseRange().Kvs[0].Value), "1")
	s.equal(string(inner.Responses[2].GetResponseRange().Kvs[0].Value), "else")
	other := answer.Responses[2].GetResponseTxn()
	s.equal(other.Succeeded, false)
	s.equal(other.Responses[0].GetResponseTxn().Responses[1].GetResponseDeleteRange().Deleted, 0)
	found := answer.Responses[3].GetResponseRange()
	s.equal(s.shown((*clientv3.GetResponse)(found)), []string{"a=1", "b=else", "c=deep"})
	for _, kv := range found.Kvs {
		s.equal(kv.ModRevision, answer.Header.Revision)
	}
	s.equal(s.get("", clientv3.WithPrefix(), clientv3.WithRev(answer.Header.Revision)), []string{"a=1", "b=else", "c=deep"})
}

func TestTransactionWithoutWritesMakesNoRevision(t *testing.T) {
	s := open(t)
	s.put("a", "1")
	absent := clientv3.OpDelete(s.key("none"))
	first, err := s.Txn(s.ctx).Then(absent).Commit()
	s.must(err)
	written, err := s.Txn(s.ctx).Then(clientv3.OpDelete(s.key("a")), clientv3.OpPut(s.key("b"), "2"), clientv3.OpPut(s.key("c"), "3")).Commit()
	s.must(err)
	s.equal(written.Header.Revision > first.Header.Revision, true)
	before := clientv3.WithRev(written.Header.Revision - 1)
	s.equal(s.get("", clientv3.WithPrefix(), before), []string{"a=1"})
	s.equal(s.get("", clientv3.WithPrefix()), []string{"b=2", "c=3"})
}

func TestErrorsHaveTheirTypes(t *testing.T) {
	s := open(t)
	now := s.put("a", "1")
	k := s.key("a")
	put := func(key, value string, options ...clientv3.OpOption) error {
		_, err := s.Put(s.ctx, key, value, options...)
		return err
	}
	get := func(options ...clientv3.OpOption) error {
		_, err := s.Get(s.ctx, k, options...)
		return err
	}
	txn := func(operations ...clientv3.Op) error {
		_, err := s.Txn(s.ctx).Then(operations...).Commit()
		return err
	}
	s.fails(put("", "x"), rpctypes.ErrEmptyKey)
	s.fails(put(k, "x", clientv3.WithIgnoreValue()), rpctypes.ErrValueProvided)
	s.fails(put(s.key("none"), "", clientv3.WithIgnoreValue()), rpctypes.ErrKeyNotFound)
	s.fails(put(s.key("none"), "x", clientv3.WithIgnoreLease()), rpctypes.ErrKeyNotFound)
	s.fails(put(k, "x", clientv3.WithLease(4711)), rpctypes.ErrLeaseNotFound)
	s.fails(put(k, "x", clientv3.WithLease(4711), clientv3.WithIgnoreLease()), rpctypes.ErrLeaseProvided)
	s.fails(get(clientv3.WithRev(now+1_000_000)), rpctypes.ErrFutureRev)
	s.fails(txn(clientv3.OpPut(k, "2"), clientv3.OpPut(k, "3")), rpctypes.ErrDuplicateKey)
	s.fails(txn(clientv3.OpPut(k, "2"), clientv3.OpDelete(s.prefix, clientv3.WithPrefix())), rpctypes.ErrDuplicateKey)
	s.fails(txn(clientv3.OpPut(k, "2"), clientv3.OpTxn(nil, nil, []clientv3.Op{clientv3.OpPut(k, "3")})), rpctypes.ErrDuplicateKey)
	s.fails(txn(clientv3.OpPut(k, "2"), clientv3.OpGet(k, clientv3.WithRev(now+1_000_000))), rpctypes.ErrFutureRev)
	s.fails(txn(clientv3.OpPut(k, "2"), clientv3.OpPut(s.key("b"), "2", clientv3.WithLease(4711))), rpctypes.ErrLeaseNotFound)
	s.must(txn())
	gets := []clientv3.Op{}
	for range 129 {
		gets = append(gets, clientv3.OpGet(k))
	}
	s.must(txn(gets[:128]...))
	s.fails(txn(gets...), rpctypes.ErrTooManyOps)
	s.equal(s.get("a"), []string{"a=1"})

	_, err := s.Revoke(s.ctx, 4711)
	s.fails(err, rpctypes.ErrLeaseNotFound)
	_, err = s.KeepAliveOnce(s.ctx, 4711)
	s.fails(err, rpctypes.ErrLeaseNotFound)
	_, err = s.Grant(s.ctx, 9_000_000_001)
	s.fails(err, rpctypes.ErrLeaseTTLTooLarge)
	_, err = s.Compact(s.ctx, now+1_000_000)
	s.fails(err, rpctypes.ErrFutureRev)
	_, err = clientv3.RetryAuthClient(s.Client).Authenticate(s.ctx, &pb.AuthenticateRequest{Name: "a", Password: "b"})
	s.fails(rpctypes.Error(err), rpctypes.ErrAuthNotEnabled)
}

// Several operations on one key within a transaction happen in their order.
func TestTransactionsReadTheirOwnWrites(t *testing.T) {
	s := open(t)
	s.put("a", "1")
	k := s.key("a")
	answer, err := s.Txn(s.ctx).Then(
		clientv3.OpGet(k), clientv3.OpPut(k, "2", clientv3.WithPrevKV()), clientv3.OpGet(k), clientv3.OpGet(s.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly()),
	).Commit()
	s.must(err)
	s.equal(string(answer.Responses[0].GetResponseRange().Kvs[0].Value), "1")
	s.equal(string(answer.Responses[1].GetResponsePut().PrevKv.Value), "1")
	after := answer.Responses[2].GetResponseRange().Kvs[0]
	s.equal([]any{string(after.Value), after.Version, after.ModRevision}, []any{"2", 2, answer.Header.Revision})
	s.equal(answer.Responses[3].GetResponseRange().Count, 1)
	removed, err := s.Txn(s.ctx).Then(clientv3.OpDelete(k, clientv3.WithPrevKV()), clientv3.OpGet(k)).Commit()
	s.must(err)
	s.equal(string(removed.Responses[0].GetResponseDeleteRange().PrevKvs[0].Value), "2")
	s.equal(len(removed.Responses[1].GetResponseRange().Kvs), 0)
}
