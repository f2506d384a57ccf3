// Makes up for what Docker lacks if it is older than the API version that the agent offers. Such an
// engine would silently ignore a newer parameter, so the agent does the work or rejects the request.
// Parameters that are always rejected are listed in ../http/version.ts.

import { CodedError } from '../../../core/base/error.ts'
import { list, number, record, text } from '../../../core/base/loose-json.ts'
import { isOlder } from '../../base/api-version.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { usageVersion, withUsage } from '../http/disk-usage.ts'
import { requirePlatforms } from '../http/platforms.ts'
import { splitVersion } from '../http/version.ts'
import { largeAnswer, relayChanged } from './container-views.ts'
import { engineErrorOf } from './engine.ts'
import { passThrough } from './pass-through.ts'

/** Reports whether the client expects a feature of this API version, which the engine lacks. */
async function lacksVersion(call: ClusterRequestContext, version: string): Promise<boolean> {
  if (isOlder(call.version, version)) return false
  const facts = await call.api.engine.facts()
  return facts !== undefined && isOlder(facts.apiVersion, version)
}

/** Throws `not-supported` if the engine would ignore a field that the request uses. */
export async function requireVersion(
  call: ClusterRequestContext,
  field: string,
  version: string,
): Promise<void> {
  if (!(await lacksVersion(call, version))) return
  const message = `${field} needs API ${version}, but Docker on this node supports only API ${call.api.engine.known()?.apiVersion}; upgrade Docker, or omit the field`
  throw new CodedError('not-supported', message)
}

const interfaceNameOption = 'com.docker.network.endpoint.ifname'

/** Throws `not-supported` if the engine would ignore one of the settings of a network endpoint. */
export async function requireEndpointFields(
  call: ClusterRequestContext,
  settings: unknown,
): Promise<void> {
  const { GwPriority, DriverOpts } = record(settings)
  if (number(GwPriority) !== 0) await requireVersion(call, 'GwPriority', '1.48')
  if (interfaceNameOption in record(DriverOpts)) {
    await requireVersion(call, `DriverOpts ${interfaceNameOption}`, '1.48')
  }
}

/** GET /system/df */
export async function showDiskUse(call: ClusterRequestContext): Promise<void> {
  if (!(await lacksVersion(call, usageVersion))) return forward(call)
  await relayChanged(call, pathOfCall(call), (lists) => withUsage(call, record(lists)))
}

/** GET /images/json counts the containers of each image from API 1.51 on. */
export async function listImages(call: ClusterRequestContext): Promise<void> {
  if (!(await lacksVersion(call, '1.51'))) return forward(call)
  const request = { path: '/containers/json?all=1', ...largeAnswer }
  const containers = await call.api.engine.json(call, request)
  if (containers.status !== 200) throw engineErrorOf(containers)
  const users = Map.groupBy(list(containers.json), (each) => record(each)['ImageID'])
  await relayChanged(call, pathOfCall(call), (images) =>
    list(images)
      .map(record)
      .map((image) => ({ ...image, Containers: users.get(image['Id'])?.length ?? 0 })),
  )
}

/** GET /images/{name}/json */
export async function inspectImage(call: ClusterRequestContext): Promise<void> {
  if (await lacksPlatforms(call, '1.49')) await checkImages(call)
  await forward(call)
}

/** GET /images/{name}/history */
export async function showImageHistory(call: ClusterRequestContext): Promise<void> {
  if (await lacksPlatforms(call, '1.48')) await checkImages(call)
  await forward(call)
}

/** GET /images/get and /images/{name}/get */
export async function saveImages(call: ClusterRequestContext): Promise<void> {
  if (await lacksPlatforms(call, '1.48')) {
    const { json } = await call.api.engine.json(call, { path: '/info' })
    // The containerd image store would save the other platforms of an image too.
    const status = list(record(json)['DriverStatus']).flatMap(list).map(text)
    if (status.includes('io.containerd.snapshotter.v1')) {
      await requireVersion(call, 'platform', '1.48')
    }
    await checkImages(call)
  }
  await forward(call)
}

/** POST /build/prune. API 1.48 renamed the parameter that keeps a part of the cache. */
export async function pruneBuilds(call: ClusterRequestContext): Promise<void> {
  const reserved = call.query.get('reserved-space')
  if (reserved !== null && (await lacksVersion(call, '1.48'))) {
    call.request.url += `&keep-storage=${encodeURIComponent(reserved)}`
  }
  await forward(call)
}

async function lacksPlatforms(call: ClusterRequestContext, version: string): Promise<boolean> {
  return call.query.has('platform') && (await lacksVersion(call, version))
}

/** Throws unless the images have the requested platform. */
async function checkImages(call: ClusterRequestContext): Promise<void> {
  for (const name of call.params.length > 0 ? call.params : call.query.getAll('names')) {
    const path = `/images/${encodeURIComponent(name)}/json`
    const answer = await call.api.engine.json(call, { path })
    if (answer.status !== 200) throw engineErrorOf(answer)
    const { Os: os, Architecture: architecture, Variant: variant } = record(answer.json)
    requirePlatforms(name, { os, architecture, variant }, call.query.getAll('platform'))
  }
}

function pathOfCall({ request }: ClusterRequestContext): string {
  return splitVersion(request.url ?? '/').rest
}

function forward({ api, request, response }: ClusterRequestContext): Promise<void> {
  return passThrough(api.engine, request, response)
}
