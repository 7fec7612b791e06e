// Checks that 20,000 goroutines can wait for one result on a few OS threads. This file is built
// together with examples/go/once.go.
package main

import (
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

const callers = 20_000

func main() {
	debug.SetMaxThreads(50) // The runtime aborts the program if it needs more.
	table, err := NewTable(time.Minute)
	if err != nil {
		panic(err)
	}
	var group sync.WaitGroup
	var started, executions, served atomic.Int32
	for caller := 0; caller < callers; caller++ {
		group.Add(1)
		go func() {
			defer group.Done()
			started.Add(1)
			report, err := table.Once("report", func() ([]byte, error) {
				executions.Add(1)
				for started.Load() < callers {
					time.Sleep(time.Millisecond)
				}
				return []byte("42 pages"), nil
			})
			if err == nil && string(report) == "42 pages" {
				served.Add(1)
			}
		}()
	}
	group.Wait()
	fmt.Printf("%d callers, %d execution\n", served.Load(), executions.Load())
}
