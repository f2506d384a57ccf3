// Implements `swarm join-token` and `token`, which print the command that adds a node to the
// cluster.

import { hostOfNodeAddress } from '../../../core/base/address.ts'
import { isPrivateName } from '../../../core/object/domains/host-name.ts'
import { nodeDomainOf } from '../../../core/object/domains/node-domain.ts'
import type { ClusterJson, InfoJson, NodeJson } from '../api-json.ts'
import type { CliIo } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { writeLine } from '../messages.ts'
import { getCluster, updateCluster } from './cluster-spec.ts'

/**
 * Implements `swarm join-token`, which prints the command in Docker's form (`agent swarm join
 * --token`).
 */
export function showJoinToken(context: CommandContext): Promise<undefined> {
  return showTokenLines(context, (role, nodeId) =>
    writeJoinLines(context, { role, nodeId, isDockerForm: true }),
  )
}

/**
 * Implements `token`, which prints the command for joining the cluster in its short form (`agent
 * join`).
 */
export function showToken(context: CommandContext): Promise<undefined> {
  const [word] = context.args
  if (word !== 'worker' && word !== 'manager') {
    const remedy = 'specify worker or manager, or run "agent token --help" for named tokens'
    throw exitError(`unknown role ${word}: ${remedy}`, 1)
  }
  return showTokenLines(context, (role, nodeId) => writeJoinLines(context, { role, nodeId }))
}

type Role = 'worker' | 'manager'

async function showTokenLines(
  { api, args, flags, io }: CommandContext,
  writeLines: (role: Role, nodeId: string) => Promise<void>,
): Promise<undefined> {
  const role = args[0] ?? ''
  if (role !== 'worker' && role !== 'manager') throw exitError(`unknown role ${role}`, 1)
  const isQuiet = flags.isOn('quiet')
  if (flags.isOn('rotate')) {
    const cluster = await getCluster(api)
    const rotate = role === 'worker' ? 'WorkerToken' : 'ManagerToken'
    await updateCluster(api, cluster, { spec: cluster.Spec ?? {}, rotate })
    if (!isQuiet) writeLine(io.stdout, `Successfully rotated ${role} join token.\n`)
  }
  const cluster = await getCluster(api)
  if (isQuiet) {
    writeLine(io.stdout, tokenOf(cluster, role))
    return undefined
  }
  const info = await api.get<InfoJson>('/info')
  await writeLines(role, info.Swarm?.NodeID ?? '')
  return undefined
}

function tokenOf(cluster: ClusterJson, role: Role): string {
  const tokens = cluster.JoinTokens ?? {}
  return (role === 'worker' ? tokens.Worker : tokens.Manager) ?? ''
}

/**
 * Prints the command that adds a node with the given role. A Skep token contains the managers'
 * addresses, but a Swarm token needs a separate address.
 */
export async function writeJoinLines(
  { api, io }: CommandContext,
  join: { readonly role: Role; readonly nodeId: string; readonly isDockerForm?: boolean },
): Promise<void> {
  const node = await api.get<NodeJson>(`/nodes/${join.nodeId}`)
  const cluster = await getCluster(api)
  const address = node.ManagerStatus?.Addr
  if (address === undefined) return
  const token = tokenOf(cluster, join.role)
  const hasAddress = /^SWMTKN-1-[^-]+-[^-]+-/.test(token)
  const command =
    join.isDockerForm === true
      ? `agent swarm join --token ${token} ${address}`
      : `agent join ${token}${hasAddress ? '' : ` ${address}`}`
  writeLine(
    io.stdout,
    `To add a ${join.role} to this swarm, run the following command:\n\n    ${command}\n`,
  )
  if (join.isDockerForm !== true) writeNatAdvice(io, cluster, hostOfNodeAddress(address))
}

/** Writes to standard error, because scripts read the join command from standard output. */
export function writeNatAdvice(io: CliIo, cluster: ClusterJson, host: string): void {
  const hasDomain = nodeDomainOf({ labels: cluster.Spec?.Labels ?? {} }) !== undefined
  if (!isPrivateName(host) || hasDomain) return
  writeLine(
    io.stderr,
    "On a machine outside this private network, add this manager's public address to the command.\n",
  )
}
