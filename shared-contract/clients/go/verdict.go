package countersign

import (
	"fmt"
	"time"
)

// RetryLaterError is the result of [RetryLater].
type RetryLaterError struct{ Delay time.Duration }

func (e *RetryLaterError) Error() string {
	return fmt.Sprintf("the handler asked to be retried in %v", e.Delay)
}

// RejectError is the result of [Reject].
type RejectError struct{ Reason string }

func (e *RejectError) Error() string { return "rejected: " + e.Reason }

// RetryLater returns the error with which a handler asks for its event again after the delay. It may be wrapped.
//
// In a worker, it costs no attempt, and only the event's aggregate waits. Elsewhere it is a temporary failure.
func RetryLater(delay time.Duration) error { return &RetryLaterError{delay} }

// Reject returns the error with which a handler gives up on its event. It may be wrapped. The reason is stored for the
// operator, and never logged.
//
// In a worker, the event is held or dead-lettered without a retry. Elsewhere it is a permanent failure.
func Reject(reason string) error { return &RejectError{reason} }

// verdictOf returns the outermost *RetryLaterError or *RejectError among an error and its causes, or nil.
func verdictOf(err error) error {
	for _, link := range chainOf(err).links {
		if later, _ := link.(*RetryLaterError); later != nil {
			return later
		}
		if rejected, _ := link.(*RejectError); rejected != nil {
			return rejected
		}
	}
	return nil
}
