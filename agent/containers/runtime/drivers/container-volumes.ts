// Checks and creates the volumes that a container mounts. All checks come first, so that a refused
// container leaves no volume behind.

import { equal } from '../../../../core/base/equal.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { Log } from '../../../../core/base/log-record.ts'
import type { Mount } from '../../../../core/object/service.ts'
import type { Clock } from '../../../base/clock.ts'
import { isEmptyDirectory } from '../../../base/path-files.ts'
import type { ResolvedConfig } from '../container.ts'
import type { Containers } from '../containers.ts'
import type { VolumeStore } from '../volumes.ts'
import { volumeDrivers } from './supported.ts'
import type { VolumeMounts } from './volume-mounts.ts'
import { hasOptions, parseVolumeOptions, type VolumeOptions } from './volume-options.ts'

export interface VolumeParts {
  readonly volumes: VolumeStore
  readonly mounts: VolumeMounts
  readonly containers: Pick<Containers, 'usersOf'>
  readonly clock: Pick<Clock, 'nowMs'>
  readonly log: Log
}

/** Throws `not-supported` or `invalid-argument` if the driver or its options cannot be used. */
export function checkVolumeDriver(driver: string, options: VolumeOptions): void {
  if (driver !== '' && !volumeDrivers.includes(driver)) {
    const text = `volume driver ${driver} is not supported: the embedded runtime has only the local driver`
    throw new CodedError('not-supported', text)
  }
  if (hasOptions(options)) parseVolumeOptions(options)
}

/** Checks the driver and options of each volume, and tries to mount the new volumes. */
export async function checkVolumes(
  parts: VolumeParts,
  mounts: readonly Mount[],
  signal: AbortSignal,
): Promise<void> {
  for (const { type, source: name = '', volume } of mounts) {
    if (type !== 'volume' || volume?.driver === undefined) continue
    const { name: driver, options } = volume.driver
    checkVolumeDriver(driver, options)
    if (!hasOptions(options)) continue
    const isNew = parts.volumes.find(name) === undefined || (await isBlank(parts, name))
    if (isNew) await parts.mounts.verify(name, options, signal)
  }
}

/** Creates the container's volumes. As in Docker, an existing volume keeps its options. */
export async function makeVolumes(
  parts: VolumeParts,
  config: ResolvedConfig,
  mounts: readonly Mount[],
): Promise<void> {
  const { volumes, clock, log } = parts
  for (const mount of config.mounts) {
    if (mount.type !== 'volume') continue
    const { name } = mount
    const asked = mounts.find(({ type, target }) => type === 'volume' && target === mount.target)
    const { driver, labels = {} } = asked?.volume ?? {}
    const options = driver?.options ?? {}
    const isAnonymous = (asked?.source ?? '') === ''
    const found = await volumes.ensure({
      name,
      createdAtMs: clock.nowMs(),
      labels,
      options,
      isAnonymous,
    })
    if (!hasOptions(options) || equal(found.options, options)) continue
    if (await isBlank(parts, name)) await volumes.setOptions(name, options)
    else log('warn', 'volume.options-ignored', { volume: name, container: config.name })
  }
}

/**
 * Reports whether a volume has no options, files or containers, so that it can safely be given
 * options. Older agents left such a volume behind when they refused its options.
 */
async function isBlank({ volumes, containers }: VolumeParts, name: string): Promise<boolean> {
  if (hasOptions(volumes.find(name)?.options ?? {})) return false
  const isEmpty = await isEmptyDirectory(volumes.directoryOf(name)).catch(() => false)
  return isEmpty && containers.usersOf(name).length === 0
}
