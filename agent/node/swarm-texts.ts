// Holds Docker's error messages for requests that a node cannot serve. Clients and scripts match on
// these exact texts.

export const swarmTexts = {
  /** The three address errors use the code bad-request. */
  badListen:
    'listen address must be an IP address or network interface (with optional port number)',
  badAdvertise:
    'advertise address must be a non-zero IP address or network interface (with optional port number)',
  badDataPath:
    'data path address must be a non-zero IP address or network interface (without a port number)',
  /** Used with the code `not-in-swarm` for a request to leave the cluster. */
  notPart: 'This node is not part of a swarm',
  /** Used with the code `not-in-swarm` for all requests except a request to leave the cluster. */
  notManager:
    'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to swarm and try again.',
  /** Used with the code `not-a-manager` on a worker. */
  isWorker:
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.",
  /** Used with the code `forbidden` on a worker. */
  networkOnWorker:
    'Cannot create a multi-host network from a worker node. Please create the network from a manager node.',
  /** A manager that is not ready yet returns this message with the code `not-a-manager`. */
  isPreparing:
    'This node is not a swarm manager. Manager is being prepared or has trouble connecting to the cluster.',
  /** Used with the code `unavailable` (status 503) for init and join. */
  isPart:
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.',
  isLocked:
    'Swarm is encrypted and needs to be unlocked before it can be used. Please use "docker swarm unlock" to unlock it.',
  leaveLocked:
    'Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.',
} as const
