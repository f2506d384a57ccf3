// Implements `recover`, which lets one manager continue alone after the cluster has lost quorum.

import { formatCount } from '../../../core/status/wording.ts'
import type { CommandContext } from '../command.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { objectName } from '../object-names.ts'

interface RecoveryJson {
  readonly Epoch?: number
  readonly Index?: number
  readonly Term?: number
  readonly Uncommitted?: number
  readonly Forgotten?: readonly string[]
  readonly Services?: number
  readonly Nodes?: number
}

/** Makes this manager the only manager. With --dry-run, it only shows what would happen. */
export async function recoverSwarm({ api, flags, io }: CommandContext): Promise<undefined> {
  const isDryRun = flags.isOn('dry-run')
  const isForced = flags.isSet('yes-the-others-are-gone') && flags.isOn('yes-the-others-are-gone')
  const plan = await api.post<RecoveryJson>('/skep/recover', {
    body: { DryRun: isDryRun, Force: isForced, AdvertiseAddr: flags.text('advertise-addr') },
  })
  const { Epoch = 0, Index = 0, Uncommitted = 0, Forgotten = [], Services = 0, Nodes = 0 } = plan
  const end = `Its Raft log ends at entry ${Index}${plan.Term === undefined ? '' : ` of term ${plan.Term}`}.`
  const will = isDryRun ? 'would' : 'will'
  const others: string[] = []
  for (const id of Forgotten) others.push(await objectName(api, 'node', id))
  const lines = [
    `This node ${isDryRun ? 'would become' : 'is now'} the only manager, in epoch ${Epoch}, with ${formatCount(Services, 'service')} and ${formatCount(Nodes, 'node')}.`,
    Uncommitted === 0
      ? end
      : `${end} The last ${Uncommitted === 1 ? 'entry is' : `${Uncommitted} entries are`} not known to be committed, and ${will} be kept.`,
    `Changes that only the other managers had received ${isDryRun ? 'would be' : 'are'} lost.`,
    others.length === 0
      ? 'There is no other manager.'
      : `These nodes ${will} no longer be managers: ${others.join(', ')}. If one of them returns, it becomes a worker automatically, keeps its volumes, and moves its old Raft log, which contains all secrets, to former-manager-N in its state directory. Do not run "agent recover" there. To make it a manager again, run "agent node promote".`,
    `A worker ${will} reconnect automatically. If a worker on another network does not, run "agent reconnect ADDRESS" on it with the address of this node.`,
  ]
  for (const line of lines) writeLine(io.stdout, line)
  if (isDryRun && others.length > 0) {
    writeWarning(
      io,
      'First make sure that the lost managers are switched off, and that none has been recovered or restored. A recovery on two machines creates two clusters that cannot be merged.',
    )
  }
  if (isDryRun)
    writeLine(io.stdout, 'Nothing was changed. To recover, run the command without --dry-run.')
  return undefined
}
