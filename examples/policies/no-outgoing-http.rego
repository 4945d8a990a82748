# No component may be able to send HTTP requests, or to open TCP connections.
package no_outgoing_http

deny_http contains message if {
	some name in input.component.imports
	regex.match(`^wasi:http/(outgoing-handler|client|handler)`, name)
	message := sprintf("the component imports %s", [name])
}

deny_tcp contains "remove uses.tcp" if count(input.uses.tcp) > 0
