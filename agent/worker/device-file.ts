// Keeps the records of device-watch.ts for the next run of the agent. The file is on a tmpfs, because inodes
// and containers do not outlast a boot. Unlike the stored assignments, it is also written without a manager.

import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { DeviceRecord } from '../../core/machine/device-checks.ts'
import { bootId } from '../base/boot-id.ts'
import type { Damages } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import { DurableFiles } from '../storage/durable-files.ts'
import type { DevicePort } from './device-watch.ts'

export interface DeviceFile extends Pick<DevicePort, 'load' | 'save'> {
  readonly erase: () => void
}

export function createDeviceFile(options: {
  readonly path: string
  readonly damages: Damages
  readonly log: Log
}): DeviceFile {
  const { path, damages, log } = options
  const files = new DurableFiles({ disk: realDisk, damages, log })
  // The records of another format or another boot are ignored.
  const header = `1 ${bootId()}\n`
  const parse = (text: string): readonly DeviceRecord[] =>
    text.startsWith(header) ? JSON.parse(text.slice(header.length)) : []
  return {
    load: () => {
      const found = files.look(path, parse)
      return found.type === 'value' ? found.value : []
    },
    save: (records) => files.writeSoon(path, header + JSON.stringify(records)),
    erase: () => {
      files.remove(path).catch((error: unknown) => {
        log('warn', 'devices.not-erased', { path, reason: reasonOf(error) })
      })
    },
  }
}
