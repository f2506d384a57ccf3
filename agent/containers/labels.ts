// Defines the labels by which the agent finds its containers and networks in the engine.

/**
 * Contains the ID of the node that created the container. An agent ignores the containers of other
 * nodes.
 */
export const nodeLabel = 'skep.node'
/**
 * Contains the ID of the container's task. Swarm uses the same label, so Swarm tools can read it.
 */
export const taskLabel = 'com.docker.swarm.task.id'
/** Contains the ID of the service of the container's task. */
export const serviceLabel = 'com.docker.swarm.service.id'
export const serviceNameLabel = 'com.docker.swarm.service.name'
/** Identifies the container whose network a task's container has joined (see `LocalTask`). */
export const joinedLabel = 'skep.joined'
/** The label that holds the ID of the overlay network that a helper network represents. */
export const networkLabel = 'skep.network'
