// Prints the nanoseconds of CPU time of an uncontended call of Go's singleflight: singleflight cycle N.
package main

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sync/singleflight"
)

const (
	keySize      = 16
	responseSize = 64
	turns        = 50
)

var input = bufio.NewScanner(os.Stdin)

// waitForTurn lets the other contestants run. bench/suite/turns.py describes the protocol.
func waitForTurn() {
	fmt.Println()
	input.Scan()
}

func cpuNanoseconds() int64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		panic(err)
	}
	return usage.Utime.Nano() + usage.Stime.Nano()
}

func main() {
	calls, err := strconv.Atoi(os.Args[2])
	if err != nil {
		panic(err)
	}
	runtime.GOMAXPROCS(1)
	response := make([]byte, responseSize)
	// The keys are generated in advance, as in flight.h. They share one string, which the collector need not scan.
	buffer := make([]byte, calls*keySize)
	for number := 0; number < calls; number++ {
		binary.LittleEndian.PutUint64(buffer[number*keySize:], uint64(number))
	}
	keys := string(buffer)
	runtime.GC()

	var group singleflight.Group
	// The clock keeps running between the turns, because the garbage collector does too.
	start := cpuNanoseconds()
	for turn := 0; turn < turns; turn++ {
		waitForTurn()
		for number := calls * turn / turns; number < calls*(turn+1)/turns; number++ {
			group.Do(keys[number*keySize:][:keySize], func() (interface{}, error) { return response, nil })
		}
	}
	fmt.Printf("%.2f\n", float64(cpuNanoseconds()-start)/float64(calls))
}
