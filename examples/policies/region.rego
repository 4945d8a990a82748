# Work runs only on nodes whose certificate places them in the EU, and sends data only to servers there.
package region

label := "trusted.orbweave.dev/region=eu"

deny_placement contains message if {
	not label in input.requires
	message := sprintf("add %s to placement.requires", [label])
}

deny_destination contains message if {
	some protocol in ["http", "tcp", "udp"]
	some destination in input.uses[protocol]
	not regex.match(`\.eu\.example\.com(:[0-9]+)?$`, destination)
	message := sprintf("%s is outside the region", [destination])
}

# Nodes of releases before 0.4.0 choose voters without regard to labels, so `mesh` stores are denied too.
deny_store contains message if {
	some name, url in input.uses.keyvalue
	not regex.match(`^(memory:|rediss?://[a-z0-9.-]+\.eu\.example\.com(:[0-9]+)?(/[0-9]+)?)$`, url)
	message := sprintf("the store %s may be outside the region", [name])
}

deny_store contains message if {
	some name, container in input.uses.blobstore
	container.folder == null
	message := sprintf("the container %s may be outside the region", [name])
}

deny_store contains "exclusive work keeps its data on any node" if input.exclusive
