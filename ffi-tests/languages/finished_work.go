// Checks that the Go example repeats failed work, but not work that returns nil. This file is built
// together with examples/go/once.go.
package main

import (
	"errors"
	"fmt"
	"time"
)

func main() {
	table, err := NewTable(time.Minute)
	if err != nil {
		panic(err)
	}
	declined := errors.New("declined")
	if _, err := table.Once("order", func() ([]byte, error) { return nil, declined }); err != declined {
		panic("the leader should get the error of its work")
	}
	executions := 0
	for call := 0; call < 2; call++ {
		result, err := table.Once("order", func() ([]byte, error) {
			executions++
			return nil, nil
		})
		if err != nil || len(result) != 0 {
			panic("every caller should get an empty result")
		}
	}
	fmt.Printf("executions: %d\n", executions)
}
