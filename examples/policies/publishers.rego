# Only these keys may sign components. `orbweave access ls` shows the keys of users.
package publishers

allowed := {"0000000000000000000000000000000000000000000000000000000000000000"}

deny_publisher contains message if {
	key := input.component.publisher
	not key in allowed
	message := sprintf("the component is signed by %s, which is not an allowed publisher", [key])
}
