// Implements `reconnect`, which tells this node where its managers are.

import { type CommandContext, exitError } from '../command.ts'
import { writeLine } from '../messages.ts'

interface ReconnectionJson {
  readonly Results?: readonly {
    readonly Address?: string
    readonly Result?: string
    readonly Detail?: string
  }[]
  readonly Connected?: boolean
  readonly Locked?: boolean
}

const descriptions: Readonly<Record<string, (detail: string) => string>> = {
  manager: (node) => `is a manager of this cluster (node ${node}).`,
  worker: (node) => `is a worker of this cluster (node ${node}), not a manager.`,
  self: () => 'is this node itself.',
  'other-cluster': () =>
    'belongs to another cluster, or uses a cluster key that this node does not know.',
  refused: (reason) => `refused this node, or was refused by it: ${reason}.`,
  'no-response': (reason) => `did not respond as a cluster node: ${reason}.`,
}

/** Prints what is at each address. Fails unless a manager was found and the node can use it. */
export async function reconnectNode({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const body = { Addresses: args, ...(flags.isSet('proxy') && { Proxy: flags.text('proxy') }) }
  const answer = await api.post<ReconnectionJson>('/skep/reconnect', { body })
  const { Results = [], Connected = false, Locked = false } = answer
  for (const { Address = '', Result = '', Detail = '' } of Results) {
    writeLine(io.stdout, `${Address} ${descriptions[Result]?.(Detail) ?? Detail}`)
  }
  const has = (result: string): boolean => Results.some(({ Result }) => Result === result)
  if (!has('manager')) {
    const sentences = [
      'No manager of this cluster accepted this node at the given addresses.',
      ...(flags.isSet('proxy') ? ['The proxy was not changed.'] : []),
      ...(Connected ? ['This node is still connected to its cluster.'] : []),
      ...(has('refused')
        ? [
            'If the cluster was restored from a backup, "agent status" on a manager says whether this node needs "agent node readmit" there or "agent join --readmit" here.',
          ]
        : []),
      has('no-response')
        ? 'Check that the manager is running and that no firewall blocks its TCP port. This node keeps trying the addresses that did not respond whenever it is disconnected.'
        : 'Run "agent token worker" on a manager of this cluster, and pass the token to "agent reconnect".',
    ]
    throw exitError(sentences.join(' '), 1)
  }
  if (!Connected && !Locked) {
    throw exitError(
      'This node has found a manager, but cannot reach a leader yet. It keeps trying, also after a restart. A leader needs more than half of the managers, so run "agent reconnect" on each manager with the addresses of the others, and then check "agent status".',
      1,
    )
  }
  writeLine(
    io.stdout,
    Locked
      ? 'This node has saved the addresses, but it is locked. Run "agent unlock" to let it act as a manager.'
      : 'This node is connected to its cluster.',
  )
  return undefined
}
