// Checks the backup targets of a deployment before it starts, so that a preview has the leader's warnings.

import { newFileId, type StackContent } from '../object/stack-revision.ts'
import { backupPolicyOf } from '../object/volume/storage-labels.ts'
import { effectiveLabels } from '../spec/protections.ts'
import { unusableTargetWarnings } from '../store/target-warnings.ts'
import type { View } from '../store/view.ts'

/** A secret that has not been uploaded yet cannot be checked. */
export function plannedTargetWarnings(
  view: View,
  { services, files }: StackContent,
): readonly string[] {
  const pending = new Set(files.flatMap(({ id, name }) => (id === newFileId ? name : [])))
  return services.flatMap(({ spec }) => {
    const labels = effectiveLabels(spec)
    const isPending = pending.has(backupPolicyOf(labels).targetName)
    return isPending ? [] : unusableTargetWarnings(view, { ...spec, labels })
  })
}
