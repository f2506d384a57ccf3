// Implements `restore --verify`. The command opens the backup itself and contacts no agent, so it
// works on any machine, and cannot change a running cluster.

import { formatUtc } from '../../core/base/time.ts'
import { formatCount } from '../../core/status/wording.ts'
import type { CommandContext } from '../cli/command.ts'
import { writeLine } from '../cli/messages.ts'
import { readBackupKey } from '../cli/swarm/backup.ts'
import { openBackup } from '../node/backup.ts'
import { parseUnlockKey } from '../storage/keystore.ts'

export async function verifyBackup(call: CommandContext, bytes: Uint8Array): Promise<undefined> {
  const { head, objects } = openBackup(parseUnlockKey(await readBackupKey(call)), bytes)
  const [nodes, services, secrets] = ['node', 'service', 'secret'].map((kind) =>
    formatCount(objects.filter((object) => object.kind === kind).length, kind),
  )
  writeLine(
    call.io.stdout,
    `The backup from ${formatUtc(head.madeAtMs)} is intact, and the key opens it. It has ${nodes}, ${services} and ${secrets}. Nothing was restored.`,
  )
  return undefined
}
