// Serves the only two routes of the container engine that a deploy key may use. The requests are not
// forwarded as they arrive. The engine receives a new request for a valid image reference, so the
// cluster's login can reach only the registry that it belongs to.

import { CodedError } from '../../../core/base/error.ts'
import { imageFault, parseImage } from '../../../core/spec/image.ts'
import { padAuth } from '../../../core/spec/registry-login.ts'
import { type ClusterRequestContext, unscoped } from '../cluster-context.ts'
import { param, sendJson, sendJsonText } from '../http/request-context.ts'
import { imageIdOf, inspectLocalImage, registryTimeoutMs, withTag } from '../proxy/digest.ts'
import type { ClusterRoute } from '../routes.ts'
import { authFor } from '../skep/logins.ts'

export const imageRoutes: readonly ClusterRoute[] = [
  { role: 'deploy', method: 'GET', path: '/distribution/{name*}/json', handle: lookUpInRegistry },
  { role: 'deploy', method: 'GET', path: '/images/{name*}/json', handle: lookUpLocally },
]

async function lookUpInRegistry(call: ClusterRequestContext): Promise<void> {
  const image = readImage(call)
  const sent = call.request.headers['x-registry-auth']
  const { backend, engine, lookUpImage } = unscoped(call.api)
  const auth = authFor(backend, image, typeof sent === 'string' ? sent : undefined)
  const found = await lookUpImage?.(image, { auth, signal: call.signal })
  if (found !== undefined) return sendJson(call, 200, found)
  const { status, body } = await engine.json(call, {
    path: `/distribution/${encodeURI(image)}/json`,
    headers: auth === undefined ? {} : { 'X-Registry-Auth': padAuth(auth) },
    timeoutMs: registryTimeoutMs,
  })
  sendJsonText(call, status, body.trimEnd())
}

/** Responds with only the ID, because the engine's response contains paths of this machine. */
async function lookUpLocally(call: ClusterRequestContext): Promise<void> {
  // Without a tag, the engine would also accept the name as the prefix of an image's ID.
  const image = withTag(readImage(call))
  const Id = imageIdOf(await inspectLocalImage(call.api.engine, { image, signal: call.signal }))
  if (Id === undefined) throw new CodedError('not-found', `No such image: ${image}`)
  sendJson(call, 200, { Id })
}

function readImage(call: ClusterRequestContext): string {
  const image = param(call)
  if (parseImage(image) === undefined) throw new CodedError('bad-request', imageFault(image))
  return image
}
