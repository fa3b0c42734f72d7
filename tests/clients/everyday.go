// What users of go-redis do; everyday.py says how it is run.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const keys = 500

var ctx = context.Background()

func must[T any](value T, err error) T {
	same(err, nil)
	return value
}

func same(found, due any) {
	if found != due {
		panic(fmt.Sprintf("%v instead of %v", found, due))
	}
}

func pipeline(client redis.UniversalClient) {
	answers := must(client.Pipelined(ctx, func(pipe redis.Pipeliner) error {
		for i := 0; i < keys; i++ {
			pipe.Set(ctx, fmt.Sprint("key:", i), i, 0)
			pipe.Get(ctx, fmt.Sprint("key:", i))
		}
		return nil
	}))
	for i := 0; i < keys; i++ {
		same(answers[2*i+1].(*redis.StringCmd).Val(), strconv.Itoa(i))
	}
}

func transaction(client redis.UniversalClient) {
	count := func(meanwhile func()) error {
		return client.Watch(ctx, func(tx *redis.Tx) error {
			meanwhile()
			_, err := tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
				pipe.Incr(ctx, "{t}a")
				pipe.IncrBy(ctx, "{t}b", 2)
				return nil
			})
			return err
		}, "{t}a")
	}
	same(count(func() {}), nil)
	same(count(func() { must(client.Set(ctx, "{t}a", 7, 0).Result()) }), redis.TxFailedErr)
	same(fmt.Sprint(must(client.MGet(ctx, "{t}a", "{t}b").Result())), "[7 2]")
}

func expiry(client redis.UniversalClient) {
	must(client.Set(ctx, "long", "v", 15*time.Minute).Result())
	must(client.Set(ctx, "brief", "v", 20*time.Millisecond).Result())
	time.Sleep(100 * time.Millisecond)
	same(must(client.TTL(ctx, "long").Result()) > 10*time.Minute, true)
	same(client.Get(ctx, "brief").Err(), redis.Nil)
}

func scan(client redis.UniversalClient) {
	var lock sync.Mutex
	found := map[string]bool{}
	walk := func(ctx context.Context, node *redis.Client) error {
		lock.Lock()
		defer lock.Unlock()
		names := node.Scan(ctx, 0, "key:*", 0).Iterator()
		for names.Next(ctx) {
			found[names.Val()] = true
		}
		return names.Err()
	}
	if cluster, ok := client.(*redis.ClusterClient); ok {
		same(cluster.ForEachMaster(ctx, walk), nil)
	} else {
		same(walk(ctx, client.(*redis.Client)), nil)
	}
	same(len(found), keys)
}

// Publishes until it is heard: the subscription may be being made.
func hear(client redis.UniversalClient, messages <-chan *redis.Message, text string) {
	for {
		must(client.Publish(ctx, "news", text).Result())
		select {
		case message := <-messages:
			if message.Payload == text {
				return
			}
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func main() {
	address := "127.0.0.1:" + os.Args[1]
	var client redis.UniversalClient
	if os.Args[2] == "slots" {
		client = redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}})
	} else {
		client = redis.NewClient(&redis.Options{Addr: address})
	}
	same(must(client.Ping(ctx).Result()), "PONG")
	pipeline(client)
	transaction(client)
	expiry(client)
	scan(client)
	messages := client.Subscribe(ctx, "news").Channel()
	hear(client, messages, "before")

	must(client.Set(ctx, "lasting", "yes", 0).Result())
	fmt.Println("kill")
	must(bufio.NewReader(os.Stdin).ReadString('\n'))
	// A pool whose dialling has failed often refuses for a second.
	for client.Ping(ctx).Err() != nil {
		time.Sleep(100 * time.Millisecond)
	}
	hear(client, messages, "after")
	pipeline(client)
	if lasting, err := client.Get(ctx, "lasting").Result(); err == redis.Nil {
		fmt.Println("none")
	} else {
		fmt.Println(must(lasting, err))
	}
}
