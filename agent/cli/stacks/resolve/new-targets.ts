// Checks the backup targets that a preview does not upload, because the manager cannot see their contents.

import { CodedError } from '../../../../core/base/error.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { storageLabelsOf } from '../../../../core/compose/service/bind-uses.ts'
import { encryptedLabel } from '../../../../core/object/secret.ts'
import { parseTarget } from '../../../../core/object/volume/backup-target.ts'
import { backupTargetLabel } from '../../../../core/object/volume/storage-labels.ts'
import type { CliIo } from '../../cli-io.ts'
import { writeWarning } from '../../messages.ts'
import type { StackFile } from './secret-versions.ts'

export function warnOfInvalidTargets(
  io: CliIo,
  file: ComposeFile,
  files: readonly StackFile[],
): void {
  const targets = Object.keys(file.services)
    .flatMap((key) => storageLabelsOf(file, key))
    .map((labels) => labels[backupTargetLabel])
  for (const { kind, id, key, body } of files) {
    if (kind !== 'secret' || id !== '' || !targets.includes(`secret:${key}`)) continue
    const data = body['Data']
    // Only the manager can read an encrypted secret.
    if (typeof data !== 'string' || file.secrets?.[key]?.labels?.[encryptedLabel]) continue
    try {
      parseTarget(Buffer.from(data, 'base64'))
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      const text = `Backups would fail, because secret ${key} is not a valid backup target: ${error.message}.`
      writeWarning(io, text)
    }
  }
}
