// Implements `stack deploy`. After the whole stack has passed the checks in stack-check.ts, the
// objects are created or updated in Docker's order: networks, secrets, configs and services.

import { defined } from '../../../core/base/defined.ts'
import { equal } from '../../../core/base/equal.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { startOrder } from '../../../core/compose/depends-on.ts'
import { restartNote } from '../../../core/compose/service/lifecycle.ts'
import { withOwnersLast } from '../../../core/compose/service/namespaces.ts'
import { type NamedId, stackNetworks, stackService } from '../../../core/compose/stack.ts'
import { imageLabel, type Json, scopedName } from '../../../core/compose/stack-json.ts'
import { dependsOnLabel } from '../../../core/object/dependency.ts'
import { pullPolicyLabel } from '../../../core/object/pull-policy.ts'
import { healthLabel, restartLabel } from '../../../core/spec/lifecycle-labels.ts'
import { formatFilters } from '../api.ts'
import type { InfoJson, NetworkJson, ServiceJson } from '../api-json.ts'
import { attempt, type CommandContext, exitError, messageOf } from '../command.ts'
import { keyHost } from '../daemon-host.ts'
import { showHosts, warnOfHosts } from '../hosts/service-hosts.ts'
import { withDefaultTag } from '../images/image-names.ts'
import { registryAuth } from '../images/registry-auth.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { retryOnConflict } from '../retry-on-conflict.ts'
import { resolveImage } from '../services/image-digest.ts'
import { checkWait, type ServiceChange, waitOnServices } from '../services/progress.ts'
import { shouldWait } from '../wait-limit.ts'
import { type LoadedFiles, loadFiles } from './compose-files.ts'
import { followedImage } from './followed-image.ts'
import { type Contents, deployFiles, removeVersions } from './secret-versions.ts'
import { withPlannedBinds } from './stack-binds.ts'
import { checkNamedImages, withImageIds } from './stack-builds.ts'
import { checkCluster, checkStack } from './stack-check.ts'
import { warnOfSwitch } from './stack-diff.ts'
import { releaseRoutes } from './stack-hosts.ts'
import { checkStackName, removeAll, stackFilter, stackServices } from './stack-list.ts'
import { checkPlacement } from './stack-placement.ts'
import { labelsOfRules, withLabels } from './stack-rules.ts'
import { writtenSpec } from './written-spec.ts'

/**
 * The values of --resolve-image, which controls when a registry is queried for an image's digest.
 */
const resolveModes = ['always', 'changed', 'never']

/** Runs `stack deploy`. */
export async function deployStack(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  for (const name of context.args) checkStackName(name)
  const resolveMode = flags.text('resolve-image')
  if (!resolveModes.includes(resolveMode)) {
    throw exitError(`Invalid option ${resolveMode} for flag --resolve-image`, 1)
  }
  const written = await loadFiles(context, { isInterpolating: true, isForCluster: true })
  checkStackName(written.stack)
  const read = await checkStack(io, written)
  const info = await api.get<InfoJson>('/info')
  if (info.Swarm?.ControlAvailable !== true) {
    throw exitError(
      'this node is not a swarm manager. Use "agent init" or "agent join" to connect this node to swarm and try again',
      1,
    )
  }
  const { loaded, contents } = await withPlannedBinds(
    context,
    await withImageIds(context, written),
    read,
  )
  const { file, explain, stack } = loaded
  const labels = labelsOfRules(loaded)
  if (api.host === keyHost) {
    await (await import('./stack-grants.ts')).checkGrants(context, loaded, contents)
  }
  const outside = await checkCluster(context, loaded)
  await checkPlacement(context, loaded, contents)
  const logins = await readCredentials(context, file)
  await checkNamedImages(context, loaded, logins)
  await warnOfSwitch(context, loaded, contents)
  const note = restartNote(file)
  if (note !== '') writeLine(io.stderr, note)
  try {
    if (flags.isOn('prune')) await pruneServices(context, loaded)
    await createNetworks(context, { stack, file })
    const files = { stack, file, contents }
    const secrets = await deployFiles(context, {
      ...files,
      kind: 'secret',
      outside: outside.secrets,
    })
    const configs = await deployFiles(context, {
      ...files,
      kind: 'config',
      outside: outside.configs,
    })
    const changes = await deployServices(context, {
      stack,
      file,
      resolveMode,
      labels,
      contents,
      logins,
      secrets: secrets.current,
      configs: configs.current,
    })
    await removeVersions(context, stack, [...secrets.superseded, ...configs.superseded])
    await followStack(context, changes, await writeUnchanged(context, stack, changes))
  } catch (error) {
    throw explain(error)
  }
  return undefined
}

/** A service that the deployment has created or updated. */
type DeployedService = Omit<ServiceChange, 'isChanged'>

/**
 * Names the services that the deployment left as they were. As in Docker, the line "Updating
 * service" appears for those too.
 */
async function writeUnchanged(
  { api, io }: CommandContext,
  stack: string,
  changes: readonly DeployedService[],
): Promise<ReadonlySet<string>> {
  if (changes.every(({ before }) => before === undefined)) return new Set()
  const specs = new Map((await stackServices(api, stack)).map(({ ID, Spec }) => [ID, Spec]))
  const names = changes
    .filter(({ id, before }) => before !== undefined && equal(before.Spec, specs.get(id)))
    .map(({ name }) => name)
  if (names.length > 0) writeLine(io.stdout, `Unchanged services: ${names.join(', ')}`)
  return new Set(names)
}

/** Waits for all services if --detach=false is given, and reports the state of their host names. */
async function followStack(
  context: CommandContext,
  changes: readonly DeployedService[],
  unchanged: ReadonlySet<string>,
): Promise<void> {
  const ids = changes.map(({ id }) => id)
  if (!shouldWait(context)) return warnOfHosts(context, ids)
  const options = { isQuiet: context.flags.isOn('quiet') }
  const awaited = changes.map((each) => ({ ...each, isChanged: !unchanged.has(each.name) }))
  checkWait(await waitOnServices(context, awaited, options))
  await showHosts(context, ids, options)
}

/**
 * Returns the X-Registry-Auth header for each image. The map is empty without --with-registry-auth.
 */
async function readCredentials(
  { flags, io }: CommandContext,
  { services }: ComposeFile,
): Promise<ReadonlyMap<string, string>> {
  const logins = new Map<string, string>()
  if (!flags.isOn('with-registry-auth')) return logins
  for (const { image = '' } of Object.values(services)) {
    if (!logins.has(image)) logins.set(image, await registryAuth(io, image))
  }
  return logins
}

interface StackFile {
  readonly stack: string
  readonly file: ComposeFile
}

async function pruneServices(
  context: CommandContext,
  { stack, file, leftOut }: StackFile & Pick<LoadedFiles, 'leftOut'>,
): Promise<void> {
  const keys = [...Object.keys(file.services), ...leftOut]
  const wanted = new Set(keys.map((key) => scopedName(stack, key)))
  const services = await stackServices(context.api, stack)
  const unused = services
    .map(({ ID: id, Spec: spec }) => ({ kind: 'service', id, name: spec?.Name ?? '' }))
    .filter(({ name }) => !wanted.has(name))
  await removeAll(context, unused)
}

async function createNetworks(context: CommandContext, { stack, file }: StackFile): Promise<void> {
  const { api, io } = context
  const { own } = stackNetworks(stack, file)
  const existing = await api.get<readonly NetworkJson[]>('/networks', {
    query: { filters: formatFilters(stackFilter(stack)) },
  })
  const names = new Set(existing.map((network) => network.Name))
  for (const { name, body } of own) {
    if (names.has(name)) continue
    writeLine(io.stdout, `Creating network ${name}`)
    await attempt(`failed to create network ${name}`, () => api.post('/networks/create', { body }))
  }
}

interface ServicesOptions extends StackFile {
  readonly contents: Contents
  /** The labels that record the rules of the stack. */
  readonly labels: Readonly<Record<string, string>>
  readonly logins: ReadonlyMap<string, string>
  readonly resolveMode: string
  readonly secrets: ReadonlyMap<string, NamedId>
  readonly configs: ReadonlyMap<string, NamedId>
}

/** Creates or updates each service after the services that it depends on. */
async function deployServices(
  context: CommandContext,
  options: ServicesOptions,
): Promise<readonly DeployedService[]> {
  const { stack, file } = options
  const existing = new Map(
    (await stackServices(context.api, stack)).map((service) => [service.Spec?.Name ?? '', service]),
  )
  const changes: DeployedService[] = []
  const isNew = (key: string): boolean => !existing.has(scopedName(stack, key))
  for (const key of withOwnersLast(startOrder(file).keys, file, isNew)) {
    const old = existing.get(scopedName(stack, key))
    // Remove the service from `existing`, so that only the services that this deployment has not
    // updated yet remain.
    existing.delete(scopedName(stack, key))
    const release = (): Promise<void> => releaseRoutes(context, { stack, file, key, existing })
    changes.push(await deployService(context, { ...options, key, old, release }))
  }
  return changes
}

async function deployService(
  context: CommandContext,
  options: ServicesOptions & {
    readonly key: string
    readonly old: ServiceJson | undefined
    /**
     * Makes the other services of the stack give up the host names that this service requests. Call
     * this function just before this service is updated, because no service handles those host
     * names between this call and the update.
     */
    readonly release: () => Promise<void>
  },
): Promise<DeployedService> {
  const { api, io } = context
  const { key, old, stack, file } = options
  const name = scopedName(stack, key)
  const image = file.services[key]?.image ?? ''
  const auth = options.logins.get(image) ?? ''
  const action = old === undefined ? 'create' : 'update'
  writeLine(
    io.stdout,
    old === undefined ? `Creating service ${name}` : `Updating service ${name} (id: ${old.ID})`,
  )
  // If the pull policy prefers the node's local image, do not pin the image to a digest from the
  // registry. The digest would override that preference.
  const isLocal = ['missing', 'if_not_present', 'never'].includes(
    file.services[key]?.pull_policy ?? '',
  )
  const isFollowed = followedImage(file.services[key], old?.Spec) !== undefined
  const resolveMode = isLocal || isFollowed ? 'never' : options.resolveMode
  const pinned = await pinImage(context, { image, old, resolveMode, auth })
  const service = stackService(key, {
    ...options,
    ...pinned,
    seccompProfile: (path) => options.contents.get(path) ?? '',
    forceUpdate: old?.Spec?.TaskTemplate?.ForceUpdate ?? 0,
    hasShmSize: old?.Spec?.TaskTemplate?.ContainerSpec?.ShmSize !== undefined,
    hasReplicas: old?.Spec?.Mode?.Replicated !== undefined,
  })
  const body = withLabels(service, options.labels)
  let before: ServiceJson | undefined
  const send = (spec: Json) =>
    retryOnConflict(async () => {
      before = old && (await latestVersion(context, old))
      return api.post<
        { readonly ID?: string; readonly Warnings?: readonly string[] | null } | undefined
      >(old === undefined ? '/services/create' : `/services/${old.ID}/update`, {
        body: spec,
        query: before === undefined ? {} : { version: String(before.Version?.Index ?? 0) },
        headers: {
          'X-Skep-Placement': 'checked',
          ...(auth === '' ? {} : { 'X-Registry-Auth': auth }),
        },
      })
    })
  const sendKnown = (spec: Json): ReturnType<typeof send> =>
    send(spec).catch((error: unknown) => {
      const older = withoutNewLabels(spec, error)
      if (older === undefined) throw withUpgradeAdvice(error)
      const help = 'Deploy again after all managers have been upgraded.'
      writeWarning(
        io,
        `${name} ${older.loss} because the leader runs an older version of Skep. ${help}`,
      )
      return sendKnown(older.body)
    })
  await options.release()
  const answer = await attempt(`failed to ${action} service ${name}`, () => sendKnown(body))
  const warnings = [...(old === undefined ? [] : pinned.warnings), ...(answer?.Warnings ?? [])]
  for (const warning of warnings) writeLine(io.stderr, warning)
  return { id: old?.ID ?? answer?.ID ?? '', name, before }
}

/**
 * Returns the state of the service on which to base the update. While other services are being
 * deployed, this service's version number can increase although its spec is unchanged, because an
 * earlier update is still making progress. In that case the latest state is returned, which avoids
 * a needless version conflict.
 */
async function latestVersion({ api }: CommandContext, old: ServiceJson): Promise<ServiceJson> {
  const now = await api.get<ServiceJson>(`/services/${old.ID}`)
  return equal(writtenSpec(now.Spec), writtenSpec(old.Spec)) ? now : old
}

/**
 * The service labels that a deployment can do without, grouped by the release that added them. An
 * older leader rejects them. Each label maps to a text that describes the consequence of deploying
 * without the label.
 */
const labelsByRelease: readonly Readonly<Record<string, string>>[] = [
  {
    [dependsOnLabel]: 'starts without waiting for its dependencies',
    [pullPolicyLabel]: 'ignores its pull policy',
  },
  {
    [healthLabel]: "follows Swarm's rules for health checks",
    [restartLabel]: 'is restarted once after a failure',
  },
]

/**
 * Handles the error that an older leader returns for labels that it does not know. Returns the spec
 * without those labels, or undefined if the error had another cause.
 */
function withoutNewLabels(
  body: Json,
  error: unknown,
): { readonly body: Json; readonly loss: string } | undefined {
  const labels = Object.entries(body['Labels'] as Readonly<Record<string, string>>)
  const isUnknown = (label: string): boolean =>
    new RegExp(`label ${label}: .* does not know this one`).test(messageOf(error))
  const newLabels = labelsByRelease.find((group) => Object.keys(group).some(isUnknown)) ?? {}
  const lost = labels.flatMap(([label]) => newLabels[label] ?? [])
  if (lost.length === 0) return undefined
  const Labels = Object.fromEntries(labels.filter(([label]) => !Object.hasOwn(newLabels, label)))
  return { body: { ...body, Labels }, loss: lost.join(' and ') }
}

/**
 * Explains an older leader's rejection of a label that the service cannot do without. The label is
 * not misspelled, because the stack has passed this version's checks.
 */
function withUpgradeAdvice(error: unknown): unknown {
  const label = /label (\S+): .* does not know this one/.exec(messageOf(error))?.[1]
  if (label === undefined) return error
  return exitError(
    `the leader runs an older version of Skep, which does not support the label ${label} that this service needs; upgrade all managers, then deploy again`,
    1,
  )
}

/**
 * Returns the image reference for a service, pinned by digest if the registry was queried and knows
 * the image.
 */
async function pinImage(
  { api }: CommandContext,
  options: {
    readonly image: string
    readonly old: ServiceJson | undefined
    readonly resolveMode: string
    readonly auth: string
  },
): Promise<{
  readonly image: string
  readonly platforms?: readonly unknown[]
  readonly warnings: readonly string[]
}> {
  const { image, old, resolveMode, auth } = options
  const task = old?.Spec?.TaskTemplate
  if (resolveMode !== 'always' && image === old?.Spec?.Labels?.[imageLabel]) {
    // Reuse the previously resolved digest and platforms, because dropping either would restart the
    // tasks.
    const { Platforms: platforms } = task?.Placement ?? {}
    return {
      image: task?.ContainerSpec?.Image ?? withDefaultTag(image),
      ...defined({ platforms }),
      warnings: [],
    }
  }
  const { spec, warnings } = await resolveImage(
    api,
    { TaskTemplate: { ContainerSpec: { Image: image } } },
    { isResolving: resolveMode !== 'never', auth },
  )
  const { ContainerSpec: container, Placement: placement } = spec.TaskTemplate ?? {}
  return {
    image: container?.Image ?? image,
    ...(placement?.Platforms === undefined ? {} : { platforms: placement.Platforms }),
    warnings,
  }
}
