// Command switches does what programs with etcd's Go client do, while somebody else switches the mode of the namespace:
// `switches HOST:PORT,…`. It prints a line for each success and each error, and ends with its standard input.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	// pause keeps the load low: other clients share the machine.
	pause = 50 * time.Millisecond
	// patience is how long a request may take.
	patience = 30 * time.Second
)

func main() {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Args[1], ","), DialTimeout: patience, Logger: zap.NewNop(),
	})
	if err != nil {
		fmt.Println("error connect", err)
		os.Exit(1)
	}
	ctx, end := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		end()
	}()
	var tasks sync.WaitGroup
	for _, task := range []func(context.Context, *clientv3.Client){write, read, watch, lease, lock} {
		tasks.Go(func() { task(ctx, client) })
	}
	tasks.Wait()
	fmt.Println("end")
}

// attempt makes a request with a time limit until the program ends, and prints how each went.
func attempt(ctx context.Context, what string, request func(context.Context) (string, error)) bool {
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	result, err := request(limited)
	if ctx.Err() != nil {
		return false
	}
	if err != nil {
		fmt.Println("error", what, strings.ReplaceAll(err.Error(), "\n", " "))
	} else {
		fmt.Println(what, result)
	}
	time.Sleep(pause)
	return true
}

func write(ctx context.Context, client *clientv3.Client) {
	for number, more := 1, true; more; {
		more = attempt(ctx, "put", func(ctx context.Context) (string, error) {
			_, err := client.Put(ctx, "go/number", strconv.Itoa(number))
			if err == nil {
				number++
			}
			return strconv.Itoa(number - 1), err
		})
	}
}

func read(ctx context.Context, client *clientv3.Client) {
	for more := true; more; {
		more = attempt(ctx, "get", func(ctx context.Context) (string, error) {
			found, err := client.Get(ctx, "go/number")
			if err != nil || len(found.Kvs) == 0 {
				return "0", err
			}
			return string(found.Kvs[0].Value), nil
		})
	}
}

// watch reads the present state and continues from there, again whenever the watch ends.
func watch(ctx context.Context, client *clientv3.Client) {
	for ctx.Err() == nil {
		found, err := client.Get(ctx, "go/number")
		if err != nil {
			fmt.Println("error watch", err)
			time.Sleep(pause)
			continue
		}
		for _, kv := range found.Kvs {
			fmt.Println("watch", string(kv.Value))
		}
		for answer := range client.Watch(ctx, "go/number", clientv3.WithRev(found.Header.Revision+1)) {
			if err := answer.Err(); err != nil && ctx.Err() == nil {
				fmt.Println("error watch", err)
			}
			for _, event := range answer.Events {
				fmt.Println("watch", string(event.Kv.Value))
			}
		}
	}
}

// lease keeps one value for as long as the program runs.
func lease(ctx context.Context, client *clientv3.Client) {
	granted, err := client.Grant(ctx, 10)
	if err != nil {
		fmt.Println("error lease", err)
		return
	}
	if _, err := client.Put(ctx, "go/leased", "here", clientv3.WithLease(granted.ID)); err != nil {
		fmt.Println("error lease", err)
		return
	}
	renewals, err := client.KeepAlive(ctx, granted.ID)
	if err != nil {
		fmt.Println("error lease", err)
		return
	}
	for answer := range renewals {
		fmt.Println("lease", answer.TTL)
	}
	if ctx.Err() == nil {
		fmt.Println("error lease the client gave up its renewals")
	}
}

// lock holds a lock for as long as the program runs, while another session tries to get it.
func lock(ctx context.Context, client *clientv3.Client) {
	holder, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	if err != nil {
		fmt.Println("error lock", err)
		return
	}
	if err := concurrency.NewMutex(holder, "go/lock").Lock(ctx); err != nil {
		fmt.Println("error lock", err)
		return
	}
	fmt.Println("lock held")
	go func() {
		<-holder.Done()
		if ctx.Err() == nil {
			fmt.Println("error lock the session of the holder has ended")
		}
	}()
	for more := true; more; {
		more = attempt(ctx, "lock", func(ctx context.Context) (string, error) {
			other, err := concurrency.NewSession(client, concurrency.WithTTL(10), concurrency.WithContext(ctx))
			if err != nil {
				return "", err
			}
			defer other.Close()
			switch err := concurrency.NewMutex(other, "go/lock").TryLock(ctx); {
			case errors.Is(err, concurrency.ErrLocked):
				return "refused", nil
			case err != nil:
				return "", err
			}
			return "stolen", nil
		})
	}
}
