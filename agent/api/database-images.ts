// Reads the versions of a database's old and new image, for core/stack/major-versions.ts.

import { CodedError } from '../../core/base/error.ts'
import { type JsonRecord, list, record, text } from '../../core/base/loose-json.ts'
import { oneOffLabel } from '../../core/object/one-off.ts'
import type { ServiceSpec } from '../../core/object/service.ts'
import type { RevisionService } from '../../core/object/stack-revision.ts'
import { parseImage, registryOfTask } from '../../core/spec/image.ts'
import { withContainer } from '../../core/spec/same-service.ts'
import { findMovedDatabase, keepMajorVersion } from '../../core/stack/major-versions.ts'
import { type ClusterRequestContext, unscoped } from './cluster-context.ts'
import { imageIdOf, inspectLocalImage, registryTimeoutMs } from './proxy/digest.ts'

export async function withSameMajorVersion(
  call: ClusterRequestContext,
  service: RevisionService,
  isNamed = false,
): Promise<ReturnType<typeof keepMajorVersion>> {
  const { view } = unscoped(call.api).backend.stale()
  const moved = findMovedDatabase(view, service, call.api.backend.leaderTime().nowMs)
  if (moved === undefined) return { service, warnings: [] }
  const { spec, imageId, registryAuth } = service
  const running = view.named('service', spec.name)
  // A login is sent only to the registry for which it was given.
  const logins = [
    [registryOfTask(spec.task), registryAuth],
    [running && registryOfTask(running.spec.task), running?.registryAuth],
  ]
  const envOf = async (image: string): Promise<readonly string[]> => {
    const registry = registryOfTask(withContainer(spec, { image }).task)
    const [, auth = ''] = logins.find(([own, login]) => own === registry && login) ?? []
    return list(record(await configOf(call, image, auth))['Env']).map((each) => text(each))
  }
  const [old, next] = await Promise.all([
    envOf(moved.old.id ?? moved.old.name),
    envOf(imageId ?? spec.task.container.image),
  ])
  return keepMajorVersion(service, moved, { old, next }, isNamed)
}

/** Guards a service that is created on its own, as `stack run` does. A one-off job counts as the service that it copies. */
export async function withCreatedVersion(
  call: ClusterRequestContext,
  created: RevisionService,
): Promise<ReturnType<typeof keepMajorVersion>> {
  const { spec } = created
  const name = spec.labels[oneOffLabel]
  if (name === undefined) return withSameMajorVersion(call, created)
  const copied: ServiceSpec = { ...spec, name, mode: { type: 'replicated', replicas: 1 } }
  const { service, warnings } = await withSameMajorVersion(call, { ...created, spec: copied })
  return { service: { ...service, spec: { ...spec, task: service.spec.task } }, warnings }
}

/** Returns undefined if neither this manager nor the registry has the image. */
async function configOf(call: ClusterRequestContext, name: string, auth: string): Promise<unknown> {
  const { engine, registry } = unscoped(call.api)
  const local: JsonRecord = await inspectLocalImage(engine, { image: name, signal: call.signal })
  if (imageIdOf(local) !== undefined) return local['Config']
  const image = parseImage(name)
  if (image?.digest === undefined || registry === undefined) return undefined
  const signal = AbortSignal.any([call.signal, AbortSignal.timeout(registryTimeoutMs)])
  const { findConfig } = await import('../containers/images/image-pull.ts')
  try {
    return (await findConfig(await registry(signal), { image, auth, signal }))['config']
  } catch (error) {
    if (error instanceof CodedError || signal.aborted) return undefined
    throw error
  }
}
