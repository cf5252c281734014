package clients

import (
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func (s *space) session(client *clientv3.Client, options ...concurrency.SessionOption) *concurrency.Session {
	s.Helper()
	session, err := concurrency.NewSession(client, options...)
	s.must(err)
	s.Cleanup(func() { _ = session.Close() })
	return session
}

func TestLockBelongsToOneSessionAtATime(t *testing.T) {
	s := open(t)
	const sessions, turns = 12, 5
	var inside, total atomic.Int32
	s.put("counter", "0")
	s.together(sessions, func(int) error {
		client := s.another()
		session, err := concurrency.NewSession(client)
		if err != nil {
			return err
		}
		defer session.Close()
		mutex := concurrency.NewMutex(session, s.key("lock"))
		for range turns {
			if err := mutex.Lock(s.ctx); err != nil {
				return err
			}
			if inside.Add(1) != 1 {
				return fmt.Errorf("two sessions have the lock")
			}
			answer, err := client.Get(s.ctx, s.key("counter"))
			if err != nil {
				return err
			}
			count, err := strconv.Atoi(string(answer.Kvs[0].Value))
			if err != nil {
				return err
			}
			write := clientv3.OpPut(s.key("counter"), strconv.Itoa(count+1))
			written, err := client.Txn(s.ctx).If(mutex.IsOwner()).Then(write).Commit()
			if err != nil || !written.Succeeded {
				return fmt.Errorf("the owner of the lock cannot write: %v, %w", written, err)
			}
			total.Add(1)
			inside.Add(-1)
			if err := mutex.Unlock(s.ctx); err != nil {
				return err
			}
		}
		return nil
	})
	s.equal(total.Load(), sessions*turns)
	s.equal(s.get("counter"), []string{fmt.Sprintf("counter=%d", sessions*turns)})
	s.equal(s.get("lock", clientv3.WithPrefix()), []string{})
}

func TestLockOfALostSessionBecomesFree(t *testing.T) {
	s := open(t)
	lost, other := s.session(s.Client, concurrency.WithTTL(2)), s.session(s.another())
	first, second := concurrency.NewMutex(lost, s.key("lock")), concurrency.NewMutex(other, s.key("lock"))
	s.must(first.Lock(s.ctx))
	s.fails(second.TryLock(s.ctx), concurrency.ErrLocked)
	// The holder no longer renews its lease, as after a crash.
	lost.Orphan()
	s.must(second.Lock(s.ctx))
	stale, err := s.Txn(s.ctx).If(first.IsOwner()).Then(clientv3.OpPut(s.key("x"), "stale")).Commit()
	s.must(err)
	s.equal(stale.Succeeded, false)
	s.must(second.Unlock(s.ctx))
}

func TestSessionEndsWithItsLease(t *testing.T) {
	s := open(t)
	session := s.session(s.Client, concurrency.WithTTL(3))
	_, err := s.Revoke(s.ctx, session.Lease())
	s.must(err)
	ends(s, session.Done())
}

func TestElectionPassesFromLeaderToLeader(t *testing.T) {
	s := open(t)
	observer := concurrency.NewElection(s.session(s.another()), s.key("leader"))
	_, err := observer.Leader(s.ctx)
	s.fails(err, concurrency.ErrElectionNoLeader)
	seen := observer.Observe(s.ctx)
	leads := func(name string) {
		s.Helper()
		s.equal(string(next(s, seen).Kvs[0].Value), name)
	}

	sessions := []*concurrency.Session{}
	elections := []*concurrency.Election{}
	won := make(chan int, 3)
	for i := range 3 {
		session := s.session(s.another(), concurrency.WithTTL(2))
		election := concurrency.NewElection(session, s.key("leader"))
		sessions, elections = append(sessions, session), append(elections, election)
		go func() {
			if election.Campaign(s.ctx, fmt.Sprint("candidate ", i)) == nil {
				won <- i
			}
		}()
		// The next one campaigns after this one has: the order of candidates is that of their keys' creation.
		s.until("the campaign", func() bool { return len(s.get("leader", clientv3.WithPrefix())) == i+1 })
	}

	s.equal(next(s, won), 0)
	leads("candidate 0")
	s.must(elections[0].Proclaim(s.ctx, "still candidate 0"))
	leads("still candidate 0")
	s.must(elections[0].Resign(s.ctx))
	s.fails(elections[0].Proclaim(s.ctx, "no more"), concurrency.ErrElectionNotLeader)

	s.equal(next(s, won), 1)
	leads("candidate 1")
	sessions[1].Orphan()

	s.equal(next(s, won), 2)
	leads("candidate 2")
	answer, err := observer.Leader(s.ctx)
	s.must(err)
	s.equal(string(answer.Kvs[0].Value), "candidate 2")
}

// Transfers between accounts leave their sum alone, in every snapshot of them.
func TestSoftwareTransactionalMemoryKeepsTheSum(t *testing.T) {
	s := open(t)
	const accounts, each, transfers = 6, 100, 25
	for i := range accounts {
		s.put(fmt.Sprint("account/", i), strconv.Itoa(each))
	}
	sum := func(client *clientv3.Client) (total int, err error) {
		answer, err := client.Get(s.ctx, s.key("account/"), clientv3.WithPrefix())
		if err != nil {
			return 0, err
		}
		for _, kv := range answer.Kvs {
			amount, err := strconv.Atoi(string(kv.Value))
			if err != nil {
				return 0, err
			}
			total += amount
		}
		return total, nil
	}

	audited, stop := make(chan error, 1), make(chan struct{})
	auditor := s.another()
	go func() {
		for {
			select {
			case <-stop:
				audited <- nil
				return
			default:
			}
			if total, err := sum(auditor); err != nil || total != accounts*each {
				audited <- fmt.Errorf("a snapshot has the sum %d: %w", total, err)
				return
			}
		}
	}()
	levels := []concurrency.Isolation{concurrency.SerializableSnapshot, concurrency.Serializable}
	s.together(4, func(worker int) error {
		client := s.another()
		for turn := range transfers {
			from, to := (worker+turn)%accounts, (worker+turn*turn+1)%accounts
			if from == to {
				continue
			}
			move := func(memory concurrency.STM) error {
				names := []string{s.key(fmt.Sprint("account/", from)), s.key(fmt.Sprint("account/", to))}
				for i, by := range []int{-1, 1} {
					amount, err := strconv.Atoi(memory.Get(names[i]))
					if err != nil {
						return err
					}
					memory.Put(names[i], strconv.Itoa(amount+by))
				}
				return nil
			}
			level := concurrency.WithIsolation(levels[turn%len(levels)])
			for {
				_, err := concurrency.NewSTM(client, move, level, concurrency.WithAbortContext(s.ctx))
				if err == nil {
					break
				}
				// The library reads the second account at the revision of the first, from a member that may be behind.
				if !errors.Is(err, rpctypes.ErrFutureRev) {
					return err
				}
			}
		}
		return nil
	})
	close(stop)
	s.must(next(s, audited))
	total, err := sum(s.Client)
	s.must(err)
	s.equal(total, accounts*each)
}

func TestLeaseOutlivesItsSession(t *testing.T) {
	s := open(t)
	granted, err := s.Grant(s.ctx, 3)
	s.must(err)
	session := s.session(s.Client, concurrency.WithLease(granted.ID))
	s.put("k", "v", clientv3.WithLease(session.Lease()))
	kept, err := s.KeepAlive(s.ctx, granted.ID)
	s.must(err)
	s.equal(next(s, kept).ID, granted.ID)
	session.Orphan()
	s.equal(s.get("k"), []string{"k=v"})
	s.must(session.Close())
	s.equal(s.get("k"), []string{})
}
