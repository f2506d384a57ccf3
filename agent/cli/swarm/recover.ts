// Implements `recover`, which lets one manager continue alone after the cluster has lost quorum.

import type { CommandContext } from '../command.ts'
import { writeLine } from '../messages.ts'

interface RecoveryJson {
  readonly Epoch?: number
  readonly Index?: number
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
  const [goes, are] = isDryRun ? ['would go', 'would be'] : ['goes', 'are']
  const lines = [
    `This manager ${goes} on alone, in epoch ${Epoch}, with ${Services} services and ${Nodes} nodes.`,
    `Its log ends at entry ${Index}; ${Uncommitted} entries at its end are not known to be committed and ${are} kept. What only the lost managers had is lost.`,
    Forgotten.length === 0
      ? 'There is no other manager.'
      : `These ${are} managers no more, and have to leave and join again: ${Forgotten.join(', ')}.`,
    'Workers follow by themselves.',
  ]
  for (const line of lines) writeLine(io.stdout, line)
  if (isDryRun) writeLine(io.stdout, 'Nothing was changed: run it again without --dry-run.')
  return undefined
}
