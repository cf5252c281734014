package clients

import (
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Programs go on while members are lost: writers count together, and a watcher sees every number once. The test ends
// when the file that ETCD_UNTIL names exists.
func TestCountingSurvivesLostMembers(t *testing.T) {
	s := open(t)
	const writers = 3
	end := os.Getenv("ETCD_UNTIL")
	ended := func() bool {
		_, err := os.Stat(end)
		return end == "" || err == nil
	}
	first := s.put("count", "0")
	events := s.Watch(s.ctx, s.key("count"), clientv3.WithRev(first+1))
	counted := make(chan error, writers)
	for range writers {
		client := s.another()
		go func() {
			for own := 0; own < 50 || !ended(); {
				answer, err := client.Get(s.ctx, s.key("count"))
				if err == nil {
					var count int
					if count, err = strconv.Atoi(string(answer.Kvs[0].Value)); err != nil {
						counted <- err
						return
					}
					same := clientv3.Compare(clientv3.ModRevision(s.key("count")), "=", answer.Kvs[0].ModRevision)
					var written *clientv3.TxnResponse
					written, err = client.Txn(s.ctx).If(same).Then(clientv3.OpPut(s.key("count"), strconv.Itoa(count+1))).Commit()
					if err == nil && written.Succeeded {
						own++
					}
				}
				// A write without an answer may have happened. The next read tells.
				if err != nil {
					time.Sleep(10 * time.Millisecond)
				}
			}
			counted <- nil
		}()
	}

	seen, left := 0, writers
	see := func(answer clientv3.WatchResponse) {
		s.must(answer.Err())
		for _, event := range answer.Events {
			seen++
			s.equal(string(event.Kv.Value), seen)
			if end != "" {
				fmt.Println("count", seen)
			}
		}
	}
	for left > 0 {
		select {
		case answer := <-events:
			see(answer)
		case err := <-counted:
			s.must(err)
			left--
		case <-time.After(patience):
			s.Fatal("nothing is counted")
		}
	}
	last, err := strconv.Atoi(s.get("count")[0][len("count="):])
	s.must(err)
	for seen < last {
		see(next(s, events))
	}
}
