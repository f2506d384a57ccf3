// Describes a read-only disk as a finding of the machine.

import { checkDisk, errorEvents } from '../../core/base/error-events.ts'
import type { Finding } from '../../core/object/node.ts'

const remount = 'mount -o remount,rw'

/** Returns the finding that `agent doctor` prints, whose remedy is a command. */
export function readOnlyFault(path: string): Finding {
  const remedy = `${remount} ${path}; dmesg --level=err`
  return { level: 'fault', text: `${path} is read-only`, remedy }
}

/** Returns the findings with one finding for the disk, and without errors that blame a lack of space. */
export function withReadOnlyDisk(point: string, findings: readonly Finding[]): readonly Finding[] {
  const isSymptom = ({ text, remedy }: Finding): boolean =>
    text.startsWith(errorEvents['disk.full'].text) ||
    [checkDisk, remount].some((start) => remedy.startsWith(start))
  return [
    {
      level: 'fault',
      text: `the disk at ${point} is read-only and may be failing, so the node gets no new tasks`,
      remedy:
        'copy important volumes by hand, because neither a drain nor a backup can save them now; then read "dmesg --level=err", and repair or replace the disk',
    },
    ...findings.filter((each) => !isSymptom(each)),
  ]
}
