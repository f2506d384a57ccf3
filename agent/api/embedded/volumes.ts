// Implements Docker's volume routes for the built-in runtime.

import { CodedError } from '../../../core/base/error.ts'
import { record, text, texts } from '../../../core/base/loose-json.ts'
import { formatTime } from '../../../core/base/time.ts'
import type { Labels } from '../../../core/object/meta.ts'
import {
  checkFilters,
  matchesExactly,
  matchesLabels,
  parseFilters,
  readSwitch,
} from '../../../core/store/query.ts'
import { checkVolumeDriver } from '../../containers/runtime/drivers/container-volumes.ts'
import { hasOptions } from '../../containers/runtime/drivers/volume-options.ts'
import type { Volume } from '../../containers/runtime/volumes.ts'
import { isOn, param, readJson, sendJson, sendNothing } from '../http/request-context.ts'
import { readVolumePrune } from '../proxy/volumes.ts'
import { bytesUnder } from './file-sizes.ts'
import type { EngineRequestContext } from './request-context.ts'

/** GET /volumes */
export async function listVolumes(call: EngineRequestContext): Promise<void> {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  checkFilters(filters, ['dangling', 'driver', 'label', 'name'])
  const names = [...(filters.get('name') ?? [])]
  const isDangling = readSwitch(filters, 'dangling')
  const mayBeUsed = (volume: Volume): boolean =>
    isUsed(call, volume.name) || call.parts.runtime.containers.mayBelongToDamaged(volume)
  const found = call.parts.runtime.volumes
    .list()
    .filter(({ name }) => names.length === 0 || names.some((part) => name.includes(part)))
    .filter(() => matchesExactly(filters, 'driver', 'local'))
    .filter((volume) => matchesLabels(filters, 'label', labelsOf(volume)))
    .filter((volume) => isDangling === undefined || isDangling !== mayBeUsed(volume))
  sendJson(call, 200, {
    Volumes: found.map((volume) => formatVolume(call, volume)),
    Warnings: null,
  })
}

/** POST /volumes/create */
export async function createVolume(call: EngineRequestContext): Promise<void> {
  const body = record(await readJson(call))
  const driver = text(body['Driver'])
  const options = texts(body['DriverOpts'])
  checkVolumeDriver(driver, options)
  const { clock, runtime } = call.parts
  const given = text(body['Name'])
  const name = given || Buffer.from(clock.randomBytes(32)).toString('hex')
  const volume = await runtime.volumes.ensure({
    name,
    options,
    labels: texts(body['Labels']),
    createdAtMs: clock.nowMs(),
    isAnonymous: given === '',
  })
  sendJson(call, 201, formatVolume(call, volume))
}

/** GET /volumes/{name} */
export async function inspectVolume(call: EngineRequestContext): Promise<void> {
  sendJson(call, 200, formatVolume(call, present(call)))
}

/** DELETE /volumes/{name} */
export async function removeVolume(call: EngineRequestContext): Promise<void> {
  const isGone = call.parts.runtime.volumes.find(param(call)) === undefined
  if (isGone && isOn(call, 'force')) return sendNothing(call, 204)
  const { name } = present(call)
  const users = usersOf(call, name)
  if (users.length > 0) {
    throw new CodedError('conflict', `remove ${name}: volume is in use - [${users.join(', ')}]`)
  }
  await call.parts.runtime.volumes.remove(name)
  sendNothing(call, 204)
}

/**
 * POST /volumes/prune removes unused anonymous volumes. It also removes unused named volumes if
 * all=true is set, or if the API version is 1.41 or older. As in Docker, volumes with driver
 * options are kept, because removing them would free no space.
 */
export async function pruneVolumes(call: EngineRequestContext): Promise<void> {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  const { isAll, isMeant } = readVolumePrune(filters, call.version)
  const { containers, volumes } = call.parts.runtime
  const VolumesDeleted: string[] = []
  let SpaceReclaimed = 0
  for (const volume of volumes.list()) {
    const { name, isAnonymous } = volume
    if (!(isAll || isAnonymous) || !isMeant(labelsOf(volume)) || isUsed(call, name)) continue
    if (containers.mayBelongToDamaged(volume) || hasOptions(volume.options)) continue
    const bytes = await bytesUnder(volumes.directoryOf(name))
    // A container may have started to use the volume while its size was being computed.
    if (isUsed(call, name)) continue
    await volumes.remove(name)
    VolumesDeleted.push(name)
    SpaceReclaimed += bytes
  }
  call.parts.events.addPrune('volume', SpaceReclaimed)
  sendJson(call, 200, { VolumesDeleted, SpaceReclaimed })
}

/** Returns the volume's labels, including Docker's label for anonymous volumes. */
function labelsOf({ labels, isAnonymous }: Volume): Labels {
  return isAnonymous ? { ...labels, 'com.docker.volume.anonymous': '' } : labels
}

function present(call: EngineRequestContext): Volume {
  const found = call.parts.runtime.volumes.find(param(call))
  if (found !== undefined) return found
  throw new CodedError('not-found', `get ${param(call)}: no such volume`)
}

/** Returns the IDs of the containers that use the volume. */
export function usersOf({ parts }: EngineRequestContext, name: string): readonly string[] {
  return parts.runtime.containers.usersOf(name)
}

function isUsed(call: EngineRequestContext, name: string): boolean {
  return usersOf(call, name).length > 0
}

export function formatVolume({ parts }: EngineRequestContext, volume: Volume): object {
  return {
    CreatedAt: formatTime(volume.createdAtMs),
    Driver: 'local',
    Labels: labelsOf(volume),
    Mountpoint: parts.runtime.volumes.directoryOf(volume.name),
    Name: volume.name,
    Options: hasOptions(volume.options) ? volume.options : null,
    Scope: 'local',
  }
}
