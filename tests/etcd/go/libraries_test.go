package clients

import (
	"context"
	"errors"
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/ordering"
)

// Reads that follow each other never see an earlier revision, whichever members answer them.
func TestOrderingIsKept(t *testing.T) {
	s := open(t)
	violated := errors.New("a later read sees an earlier revision")
	kv := ordering.NewKV(s.KV, func(clientv3.Op, clientv3.OpResponse, int64) error { return violated })
	writer := s.another()
	for i := range 100 {
		written, err := writer.Put(s.ctx, s.key("a"), fmt.Sprint(i))
		s.must(err)
		read, err := kv.Get(s.ctx, s.key("a"))
		s.must(err)
		s.equal([]any{string(read.Kvs[0].Value), read.Header.Revision >= written.Header.Revision}, []any{i, true})
	}
}

// Programs that lease keys read them from their own memory until another one writes.
func TestLeasedKeysAreNeverStale(t *testing.T) {
	s := open(t)
	caches := []clientv3.KV{}
	for range 2 {
		kv, end, err := leasing.NewKV(s.another(), s.key("leases/"))
		s.must(err)
		defer end()
		caches = append(caches, kv)
	}
	for i := range 20 {
		written, err := caches[i%2].Put(s.ctx, s.key("a"), fmt.Sprint(i))
		s.must(err)
		for _, kv := range caches {
			for range 2 {
				read, err := kv.Get(s.ctx, s.key("a"))
				s.must(err)
				s.equal([]any{string(read.Kvs[0].Value), read.Kvs[0].ModRevision}, []any{i, written.Header.Revision})
			}
		}
	}
	_, err := caches[0].Txn(s.ctx).If(clientv3.Compare(clientv3.Value(s.key("a")), "=", "19")).Then(clientv3.OpDelete(s.key("a"))).Commit()
	s.must(err)
	gone, err := caches[1].Get(s.ctx, s.key("a"))
	s.must(err)
	s.equal(len(gone.Kvs), 0)
}

func TestMirrorFollows(t *testing.T) {
	s := open(t)
	const number = 1500
	s.fill("source/%04d", number)
	syncer := mirror.NewSyncer(s.Client, s.key("source/"), 0)
	pages, failures := syncer.SyncBase(s.ctx)
	copied := 0
	for page := range pages {
		copied += len(page.Kvs)
	}
	s.must(<-failures)
	s.equal(copied, number)
	updates := syncer.SyncUpdates(s.ctx)
	s.put("source/0007", "new")
	s.equal(s.events(next(s, updates)), []string{"source/0007=new"})
}

func TestPrefixedClientsSeeTheirPart(t *testing.T) {
	s := open(t)
	part := *s.another()
	part.KV = namespace.NewKV(part.KV, s.key("part/"))
	part.Watcher = namespace.NewWatcher(part.Watcher, s.key("part/"))
	events := part.Watch(s.ctx, "", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	next(s, events)
	s.put("other", "1")
	_, err := part.Put(s.ctx, "a", "2")
	s.must(err)
	answer := next(s, events)
	s.equal([]string{string(answer.Events[0].Kv.Key), string(answer.Events[0].Kv.Value)}, []string{"a", "2"})
	all, err := part.Get(s.ctx, "\x00", clientv3.WithFromKey())
	s.must(err)
	s.equal([]any{len(all.Kvs), string(all.Kvs[0].Key)}, []any{1, "a"})
	s.equal(s.get("part/a"), []string{"part/a=2"})
}

func TestServicesAreDiscovered(t *testing.T) {
	s := open(t)
	manager, err := endpoints.NewManager(s.Client, s.key("service"))
	s.must(err)
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	updates, err := manager.NewWatchChannel(ctx)
	s.must(err)
	lease := s.grant(60)
	name := s.key("service") + "/one"
	s.must(manager.AddEndpoint(s.ctx, name, endpoints.Endpoint{Addr: "127.0.0.1:1"}, clientv3.WithLease(lease)))
	added := next(s, updates)
	for len(added) == 0 {
		added = next(s, updates)
	}
	s.equal([]any{added[0].Op, added[0].Endpoint.Addr}, []any{endpoints.Add, "127.0.0.1:1"})
	_, err = s.Revoke(s.ctx, lease)
	s.must(err)
	removed := next(s, updates)
	s.equal([]any{removed[0].Op, removed[0].Key}, []any{endpoints.Delete, name})
	// The list is a serializable read, and its member may be behind that of the watch.
	s.until("the end of the endpoint", func() bool {
		known, err := manager.List(s.ctx)
		s.must(err)
		return len(known) == 0
	})
}
