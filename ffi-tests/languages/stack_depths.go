// Checks that the binding works at any stack depth. Go aborts if it finds an invalid pointer while
// it moves a stack. This file is built together with examples/go/once.go.
package main

import (
	"bytes"
	"fmt"
	"sync"
	"time"
)

const depths = 2000

// callAt stands for a server's router and middleware.
func callAt(depth int, handler func()) {
	if depth == 0 {
		handler()
	} else {
		callAt(depth-1, handler)
	}
}

func main() {
	table, err := NewTable(time.Minute)
	if err != nil {
		panic(err)
	}
	price := []byte("350")
	isCorrect := make(chan bool)
	var leaders sync.WaitGroup
	leaders.Add(depths)
	// All callers stay in their work together, so that each has a new goroutine and a new stack.
	work := func() ([]byte, error) {
		leaders.Done()
		leaders.Wait()
		return price, nil
	}
	for depth := 0; depth < depths; depth++ {
		key := fmt.Sprint("item ", depth)
		go callAt(depth, func() {
			result, _ := table.Once(key, work)
			isCorrect <- bytes.Equal(result, price)
		})
	}
	served := 0
	for depth := 0; depth < depths; depth++ {
		if <-isCorrect {
			served++
		}
	}
	fmt.Printf("%d callers\n", served)
}
