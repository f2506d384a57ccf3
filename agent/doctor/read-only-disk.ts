// Describes a read-only disk as a finding of the machine.

import { checkDisk, errorEvents } from '../../core/base/error-events.ts'
import type { Finding } from '../../core/object/node.ts'

/** Returns the findings with the cause in place of the errors that blame a lack of space. */
export function withReadOnlyDisk(point: string, findings: readonly Finding[]): readonly Finding[] {
  const isSymptom = ({ text, remedy }: Finding): boolean =>
    text.startsWith(errorEvents['disk.full'].text) || remedy.startsWith(checkDisk)
  return [
    {
      level: 'fault',
      text: `the disk at ${point} is read-only and may be failing, so the node gets no new tasks`,
      remedy:
        'read the cause with "dmesg --level=err", copy important volumes by hand, because Skep cannot move or back them up now, and then repair the file system or replace the disk',
    },
    ...findings.filter((each) => !isSymptom(each)),
  ]
}
