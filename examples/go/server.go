// GET /export?bytes=N slowly generates N random bytes. Requests for the same N share one result.
//
//	go run once.go server.go 8080
package main

import (
	"crypto/rand"
	"log"
	"net/http"
	"os"
	"strconv"
	"time"
)

func main() {
	exports, err := NewTable(time.Minute)
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/export", func(response http.ResponseWriter, request *http.Request) {
		size := request.FormValue("bytes")
		export, err := exports.Once("export "+size, func() ([]byte, error) {
			length, err := strconv.ParseUint(size, 10, 30)
			if err != nil {
				return nil, err
			}
			time.Sleep(300 * time.Millisecond)
			export := make([]byte, length)
			_, err = rand.Read(export)
			return export, err
		})
		if err != nil {
			http.Error(response, err.Error(), http.StatusInternalServerError)
			return
		}
		response.Write(export)
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}
