// Package clients runs programs that use etcd's Go client. They know nothing of the server but its addresses.
//
// ETCD_ENDPOINTS names the members: host:port, separated by commas. Each test writes below a prefix of its own, so
// the tests also pass on a server that other programs use.
package clients

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// patience is how long anything may take on a busy machine before a test gives up.
const patience = 90 * time.Second

func TestMain(m *testing.M) {
	if os.Getenv("ETCD_ENDPOINTS") == "" {
		fmt.Fprintln(os.Stderr, "ETCD_ENDPOINTS is not set")
		os.Exit(2)
	}
	os.Exit(m.Run())
}

// space is a test's own connection and its own part of the keys.
type space struct {
	*testing.T
	*clientv3.Client
	ctx    context.Context
	prefix string
}

func config() clientv3.Config {
	return clientv3.Config{
		Endpoints:   strings.Split(os.Getenv("ETCD_ENDPOINTS"), ","),
		DialTimeout: patience,
		Logger:      zap.NewNop(),
	}
}

func open(t *testing.T) *space {
	t.Helper()
	s := &space{T: t, prefix: fmt.Sprintf("%s/%d/", t.Name(), time.Now().UnixNano())}
	s.ctx = t.Context()
	s.Client = s.another()
	return s
}

// another opens one more connection, as a program of its own would have it.
func (s *space) another() *clientv3.Client {
	s.Helper()
	return s.connect(config())
}

func (s *space) connect(settings clientv3.Config) *clientv3.Client {
	s.Helper()
	client, err := clientv3.New(settings)
	s.must(err)
	s.Cleanup(func() { _ = client.Close() })
	return client
}

func (s *space) key(name string) string { return s.prefix + name }

func (s *space) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *space) fails(err, expected error) {
	s.Helper()
	if !errors.Is(err, expected) {
		s.Fatalf("the answer is %v instead of the error %v", err, expected)
	}
}

func (s *space) equal(found, expected any) {
	s.Helper()
	if a, b := fmt.Sprint(found), fmt.Sprint(expected); a != b {
		s.Fatalf("found %s instead of %s", a, b)
	}
}

// put writes a key and returns the revision of the write.
func (s *space) put(name, value string, options ...clientv3.OpOption) int64 {
	s.Helper()
	answer, err := s.Put(s.ctx, s.key(name), value, options...)
	s.must(err)
	return answer.Header.Revision
}

// fill writes numbered keys with the value old, a hundred in each transaction.
func (s *space) fill(format string, number int) {
	s.Helper()
	for from := 0; from < number; from += 100 {
		puts := []clientv3.Op{}
		for i := from; i < min(from+100, number); i++ {
			puts = append(puts, clientv3.OpPut(s.key(fmt.Sprintf(format, i)), "old"))
		}
		_, err := s.Txn(s.ctx).Then(puts...).Commit()
		s.must(err)
	}
}

// get returns what a request finds, as name=value.
func (s *space) get(name string, options ...clientv3.OpOption) []string {
	s.Helper()
	answer, err := s.Get(s.ctx, s.key(name), options...)
	s.must(err)
	return s.shown(answer)
}

func (s *space) shown(answer *clientv3.GetResponse) []string {
	found := []string{}
	for _, kv := range answer.Kvs {
		found = append(found, strings.TrimPrefix(string(kv.Key), s.prefix)+"="+string(kv.Value))
	}
	return found
}

// until waits for a condition.
func (s *space) until(what string, holds func() bool) {
	s.Helper()
	for began := time.Now(); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > patience {
			s.Fatalf("%s does not happen", what)
		}
	}
}

// everywhere waits until each member knows a revision. Watches and serializable reads see what their member knows, and
// a write is acknowledged before it has reached all of them.
func (s *space) everywhere(revision int64) {
	s.Helper()
	s.onEachMember("the arrival of a write", func(member *clientv3.Client) bool {
		answer, err := member.Get(s.ctx, s.prefix, clientv3.WithSerializable())
		s.must(err)
		return answer.Header.Revision >= revision
	})
}

// onEachMember waits until a condition holds for clients that each have the address of one member.
func (s *space) onEachMember(what string, holds func(*clientv3.Client) bool) {
	s.Helper()
	for _, address := range config().Endpoints {
		one := config()
		one.Endpoints = []string{address}
		member := s.connect(one)
		s.until(what, func() bool { return holds(member) })
	}
}

// next receives from a channel that must neither be closed nor stay silent.
func next[T any](s *space, channel <-chan T) T {
	s.Helper()
	select {
	case value, open := <-channel:
		if !open {
			s.Fatal("the channel is closed")
		}
		return value
	case <-time.After(patience):
		s.Fatal("nothing arrives")
	}
	panic("unreachable")
}

// ends waits until a channel is closed, and skips what it still brings.
func ends[T any](s *space, channel <-chan T) {
	s.Helper()
	for deadline := time.After(patience); ; {
		select {
		case _, open := <-channel:
			if !open {
				return
			}
		case <-deadline:
			s.Fatal("the channel stays open")
		}
	}
}

// together runs a function many times at once and returns when all have ended.
func (s *space) together(number int, run func(int) error) {
	s.Helper()
	var group sync.WaitGroup
	failures := make(chan error, number)
	for i := range number {
		group.Go(func() {
			if err := run(i); err != nil {
				failures <- fmt.Errorf("%d: %w", i, err)
			}
		})
	}
	group.Wait()
	close(failures)
	for err := range failures {
		s.Error(err)
	}
	if s.Failed() {
		s.FailNow()
	}
}
