# Every workload stays within these limits.
package limits

deny_memory contains "set resources.memory to at most 256Mi" if {
	input.resources.memoryBytes > (256 * 1024) * 1024
}

deny_call_time contains "set limits.callTime to at most 60s" if {
	input.kind == "Service"
	input.limits.callTimeMs > 60000
}

deny_replicas contains "run at most 20 replicas" if input.replicas > 20
