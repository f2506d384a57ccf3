// An imported service waits until Docker Swarm has removed the services that use its data or its
// addresses. A node cannot decide that alone, because Swarm also has no container while it replaces a
// task or restarts. The managers therefore ask the Swarm (agent/node/swarm-watch.ts).
//
// The hold is not part of the spec, so that a deployment or a rollback neither ends nor restores it.
// A client sets or ends it with a label, which the leader removes from the spec:
//
//   skep.await-swarm=SWARM_ID,NAME=ID,NAME=ID      skep.await-swarm=false

import { CodedError } from '../base/error.ts'

export const swarmHoldLabel = 'skep.await-swarm'

export interface SwarmHold {
  readonly swarmId: string
  /** Swarm lists the tasks of a removed service only by its ID, and a redeployment keeps only its name. */
  readonly services: readonly { readonly name: string; readonly id: string }[]
}

/** Data that Swarm may still write to. Every service that gets this data gets the hold too. */
export interface HeldData {
  /** The name of a volume, or the path of a bind mount. */
  readonly name: string
  readonly hold: SwarmHold
}

export function formatSwarmHold({ swarmId, services }: SwarmHold): string {
  return [swarmId, ...services.map(({ name, id }) => `${name}=${id}`)].join(',')
}

/** Returns undefined for `false`. Throws `invalid-argument`. */
export function parseSwarmHold(text: string): SwarmHold | undefined {
  if (text === 'false') return undefined
  if (!/^\w+(,[\w.-]+=\w+)+$/.test(text)) {
    throw new CodedError(
      'invalid-argument',
      'only "agent swarm import" can start this wait; the value false ends it',
    )
  }
  const [swarmId = '', ...pairs] = text.split(',')
  const services = pairs
    .map((pair) => pair.split('='))
    .map(([name = '', id = '']) => ({ name, id }))
  return { swarmId, services }
}

/** Returns the reason why the tasks of a service are pending. `remedy` says how to end the hold. */
export function explainSwarmHold({ services }: SwarmHold, remedy: string): string {
  const names = services
    .map((each) => each.name)
    .slice(0, 5)
    .join(', ')
  return `waits for Docker Swarm to remove ${names}${services.length > 5 ? ' and others' : ''}, and to stop the tasks on all nodes; if that Swarm no longer runs on any machine, ${remedy}`
}
