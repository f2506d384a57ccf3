// Names the data that replicas leave behind when `service rebalance` moves them.

import { pinLabel } from '../../../core/object/volume/volume.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { unpinnedPaths } from '../../../core/spec/writers.ts'
import { formatNames } from '../../../core/status/wording.ts'
import type { CliIo } from '../cli-io.ts'
import { writeWarning } from '../messages.ts'

/** Anonymous volumes are left out, because every replacement of a task loses them. */
export function warnOfLeftData(io: CliIo, json: unknown): void {
  const spec = parseServiceSpec(json)
  const paths = unpinnedPaths(spec)
  if (paths.length === 0) return
  writeWarning(
    io,
    `The replicas of ${spec.name} move without their data in ${formatNames(paths)}, which stays on the old nodes. Set the label ${pinLabel} to true to prevent this, or to false if the data is shared or disposable.`,
  )
}
