package countersign

// A handler's error may be its own cause, and its methods may panic, as those of a nil pointer do. The package errors
// and direct calls survive neither, so these functions replace them.

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	mostSearchedCauses  = 1000
	mostDescribedCauses = 8
	// The database keeps this many characters of a failure.
	descriptionLength = 512
)

// errorChain is an error and its causes, in the order in which errors.As visits them.
type errorChain struct {
	links []error
	// An Error method that includes its cause's message would overflow the stack, which ends the process.
	isEndless bool
}

func chainOf(err error) (chain errorChain) {
	chain.add(err, nil)
	return chain
}

func (c *errorChain) add(err error, wrappers []error) {
	if err == nil || len(c.links) == mostSearchedCauses {
		return
	}
	if len(wrappers) == mostSearchedCauses/2 || orZero(func() bool { return slices.Contains(wrappers, err) }) {
		c.isEndless = true
		return
	}

	c.links, wrappers = append(c.links, err), append(wrappers, err)
	switch wrapper := err.(type) {
	case interface{ Unwrap() error }:
		c.add(orZero(wrapper.Unwrap), wrappers)
	case interface{ Unwrap() []error }:
		for _, cause := range orZero(wrapper.Unwrap) {
			c.add(cause, wrappers)
		}
	}
}

// isError is errors.Is.
func isError(err, target error) bool {
	chain := chainOf(err)
	return slices.ContainsFunc(chain.links, func(link error) bool {
		matcher, ok := link.(interface{ Is(error) bool })
		return link == target || ok && !chain.isEndless && orZero(func() bool { return matcher.Is(target) })
	})
}

// asError is errors.AsType, except that it skips a nil pointer.
func asError[E error](err error) (found E, ok bool) {
	chain := chainOf(err)
	for _, link := range chain.links {
		if match, ok := link.(E); ok && reflect.Indirect(reflect.ValueOf(link)).IsValid() {
			return match, true
		}
		if matcher, ok := link.(interface{ As(any) bool }); ok && !chain.isEndless && orZero(func() bool { return matcher.As(&found) }) {
			return found, true
		}
	}
	return found, false
}

// message is err.Error, or the error's type if that has no result.
func message(err error) string {
	if !chainOf(err).isEndless {
		if text := orZero(err.Error); text != "" {
			return text
		}
	}
	return fmt.Sprintf("%T (no readable message)", err)
}

// described returns the outermost errors, and the last cause.
func (c errorChain) described() []error {
	if len(c.links) <= mostDescribedCauses {
		return c.links
	}
	return slices.Concat(c.links[:mostDescribedCauses-1], c.links[len(c.links)-1:])
}

// types is safe to log, unlike a message, which may quote the payload.
func (c errorChain) types() string {
	var names []string
	for _, link := range c.described() {
		names = append(names, fmt.Sprintf("%T", link))
	}
	return strings.Join(names, ",")
}

// description has each cause's message that no earlier one includes. Long ones are cut until all of them fit.
func (c errorChain) description() string {
	for width := descriptionLength; ; width = width * 7 / 8 {
		var text string
		for index, link := range c.described() {
			switch own := message(link); {
			case index == 0:
				text = fmt.Sprintf("%.*s", width, own)
			case !strings.Contains(text, own):
				text += fmt.Sprintf("\ncaused by %.*s", width, fmt.Sprintf("%T: %s", link, own))
			}
		}

		if utf8.RuneCountInString(text) <= descriptionLength {
			return text
		}
	}
}

// orZero returns the zero value if the function panics.
func orZero[T any](function func() T) T {
	defer func() { _ = recover() }()
	return function()
}
