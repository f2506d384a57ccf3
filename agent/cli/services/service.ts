// Implements the commands that change services: create, update, rollback, scale, rebalance and rm.

import { namespaceLabel } from '../../../core/object/name-scope.ts'
import type { ApiClient } from '../api.ts'
import type {
  ConfigReferenceJson,
  SecretReferenceJson,
  ServiceJson,
  ServiceSpecJson,
} from '../api-json.ts'
import { type CommandContext, exitError, forEachName, messageOf } from '../command.ts'
import { readEnvFiles } from '../flags/env-file.ts'
import { invalid } from '../flags/invalid.ts'
import { cut } from '../flags/key-value.ts'
import { parseUint } from '../flags/number.ts'
import { parseCredentialSpec, parseFileReference, parseNetwork } from '../flags/reference.ts'
import { showHosts, warnOfHosts } from '../hosts/service-hosts.ts'
import { registryAuth } from '../images/registry-auth.ts'
import { writeLine, writeRemarks, writeWarning } from '../messages.ts'
import { retryOnConflict } from '../retry-on-conflict.ts'
import { shouldWait } from '../wait-limit.ts'
import { resolveImage } from './image-digest.ts'
import { warnOfLeftData } from './left-data.ts'
import { checkWait, type ServiceChange, waitOnServices } from './progress.ts'
import { networkId, resolveConfigs, resolveNetworks, resolveSecrets } from './references.ts'
import { buildServiceSpec, privilegesOf } from './service-spec.ts'
import { updateServiceSpec } from './service-update.ts'

interface ServiceResponse {
  readonly ID?: string
  readonly Warnings?: readonly string[] | null
}

/** With `strict`, the agent rejects a service that needs a feature which no node supports. */
function headersOf(auth: string): Readonly<Record<string, string>> {
  return { 'X-Skep-Placement': 'strict', ...(auth === '' ? {} : { 'X-Registry-Auth': auth }) }
}

/** Fetches a service by its ID, name or ID prefix. */
export function getService(api: ApiClient, name: string): Promise<ServiceJson> {
  return api.get<ServiceJson>(`/services/${encodeURIComponent(name)}`)
}

/** Runs `service create`. */
export async function createService(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const [image = '', ...args] = context.args
  const built = buildServiceSpec({
    flags,
    image,
    args,
    envFile: await readEnvFiles(io, flags.all('env-file')),
    env: io.env,
    directory: io.directory,
  })
  const task = built.TaskTemplate ?? {}
  const networks = await resolveNetworks(api, flags.all('network').map(parseNetwork))
  const secrets = await resolveSecrets(api, fileReferences(context, 'secret'))
  const credentials = parseCredentialSpec(flags.text('credential-spec'))
  const runtime = credentials.Config === '' ? undefined : credentials.Config
  const configs = await resolveConfigs(api, fileReferences(context, 'config'), runtime)
  const container = {
    ...task.ContainerSpec,
    ...(secrets.length === 0 ? {} : { Secrets: secrets }),
    ...(configs.length === 0 ? {} : { Configs: configs }),
    ...(runtime === undefined ? {} : credentialsChange(credentials, configs)),
  }
  const auth = flags.isOn('with-registry-auth') ? await registryAuth(io, image) : ''
  const { spec, warnings } = await resolveImage(
    api,
    {
      ...built,
      TaskTemplate: {
        ...task,
        ContainerSpec: container,
        ...(networks.length === 0 ? {} : { Networks: networks }),
      },
    },
    { isResolving: !flags.isOn('no-resolve-image'), auth },
  )
  const answer = await api.post<ServiceResponse>('/services/create', {
    body: spec,
    headers: headersOf(auth),
  })
  // Docker's warning about an unreachable registry has several lines.
  writeRemarks(
    io,
    [...warnings, ...(answer.Warnings ?? [])].flatMap((each) => each.split('\n')),
  )
  warnOfIgnoredLogOptions(context)
  writeLine(io.stdout, answer.ID)
  await follow(context, { name: answer.ID ?? '' }, { ID: answer.ID ?? '', Spec: spec })
  return undefined
}

/**
 * Waits for a changed service to converge, unless --detach is given. Then reports the state of the
 * service's host names.
 */
async function follow(
  context: CommandContext,
  change: Omit<ServiceChange, 'id' | 'isChanged'>,
  service: ServiceJson,
): Promise<void> {
  if (change.isRollback === true) {
    await (await import('./rollback-changes.ts')).writeRollbackChanges(context, service)
  }
  const options = { isQuiet: context.flags.isOn('quiet'), isUnprefixed: true }
  const changes = [{ ...change, id: service.ID, isChanged: true }]
  const isWaiting = shouldWait(context)
  if (isWaiting) checkWait(await waitOnServices(context, changes, options))
  // A service's host names are stored in its labels. The labels of the previous spec are checked
  // too, because a rollback would restore them.
  const labels = { ...service.Spec?.Labels, ...service.PreviousSpec?.Labels }
  if (Object.keys(labels).length === 0) return
  await (isWaiting ? showHosts(context, [service.ID], options) : warnOfHosts(context, [service.ID]))
}

/** Warns that --log-opt has no effect without --log-driver. Docker ignores the flag silently. */
function warnOfIgnoredLogOptions({ flags, io }: CommandContext): void {
  if (!flags.isSet('log-opt') || flags.text('log-driver') !== '') return
  writeWarning(
    io,
    '--log-opt was ignored because --log-driver was not given. To set log options, use both flags, for example "--log-driver json-file --log-opt max-size=10m".',
  )
}

function fileReferences({ flags }: CommandContext, kind: 'secret' | 'config', suffix = '') {
  return flags.all(`${kind}${suffix}`).map((text) => parseFileReference(text, kind))
}

/** Returns a Privileges field whose credential spec refers to its config by ID. */
function credentialsChange(
  credentials: ReturnType<typeof parseCredentialSpec>,
  configs: readonly ConfigReferenceJson[],
) {
  const config = configs.find((one) => one.ConfigName === credentials.Config)
  const id = config?.ConfigID ?? credentials.Config
  return { Privileges: privilegesOf({ ...credentials, Config: id }) }
}

/** Runs `service update`. */
export async function updateService(context: CommandContext): Promise<undefined> {
  const { flags, io } = context
  const name = context.args[0] ?? ''
  const isRollback = flags.isOn('rollback')
  // A rollback is not retried after a conflict. If another client has just rolled the service back,
  // a second rollback would undo the first.
  const service = await (isRollback
    ? changeService(context, name)
    : retryOnConflict(() => changeService(context, name)))
  warnOfIgnoredLogOptions(context)
  const stack = service.Spec?.Labels?.[namespaceLabel]
  if (
    stack !== undefined &&
    flags.given().some((flag) => !['detach', 'quiet', 'timeout', 'force'].includes(flag.name))
  ) {
    writeLine(
      io.stderr,
      `The next deployment of stack ${stack} restores the settings of its files, apart from added backups, copies and access control. To keep a change, also make it in the files.`,
    )
  }
  writeLine(io.stdout, name)
  await follow(context, { name, before: service, isRollback }, service)
  return undefined
}

/**
 * Fetches a service, applies the flags and submits the update. Resolves to the service with the
 * spec that was sent, or for a rollback with the spec that it had.
 */
async function changeService(context: CommandContext, name: string): Promise<ServiceJson> {
  const { api, flags, io } = context
  const service = await getService(api, name)
  const isRollback = flags.isOn('rollback')
  const apart = ['rollback', 'detach', 'quiet', 'timeout']
  if (isRollback && flags.given().some((flag) => !apart.includes(flag.name))) {
    throw exitError('other flags may not be combined with --rollback', 1)
  }
  const sources = { flags, env: io.env, directory: io.directory }
  let spec = updateServiceSpec(service.Spec ?? {}, sources)
  spec = await changeNetworks(context, spec)
  spec = await changeFiles(context, spec)
  const image = spec.TaskTemplate?.ContainerSpec?.Image ?? ''
  const isWithAuth = flags.isOn('with-registry-auth')
  const auth = isWithAuth ? await registryAuth(io, image) : ''
  const isResolving = flags.isSet('image') && !flags.isOn('no-resolve-image')
  const running = service.Spec?.TaskTemplate?.ContainerSpec?.Image ?? ''
  const resolved = await resolveImage(api, spec, { isResolving, auth, running })
  await sendUpdate(context, {
    service,
    spec: resolved.spec,
    warnings: resolved.warnings,
    auth,
    query: {
      ...(isWithAuth ? {} : { registryAuthFrom: 'spec' }),
      ...(isRollback ? { rollback: 'previous' } : {}),
    },
  })
  return isRollback ? service : { ...service, Spec: resolved.spec }
}

interface Update {
  readonly service: ServiceJson
  readonly spec: ServiceSpecJson
  readonly warnings?: readonly string[]
  readonly auth?: string
  readonly query?: Readonly<Record<string, string>>
}

/**
 * Submits a new spec, and prints any warnings from the daemon. The request includes the version
 * number that the service had when it was fetched.
 */
async function sendUpdate({ api, io }: CommandContext, update: Update): Promise<void> {
  const { auth = '' } = update
  const answer = await api.post<ServiceResponse | undefined>(
    `/services/${encodeURIComponent(update.service.ID)}/update`,
    {
      body: update.spec,
      query: { ...update.query, version: String(update.service.Version?.Index ?? 0) },
      headers: headersOf(auth),
    },
  )
  for (const warning of [...(update.warnings ?? []), ...(answer?.Warnings ?? [])]) {
    writeLine(io.stderr, warning)
  }
}

async function changeNetworks(
  { api, flags }: CommandContext,
  spec: ServiceSpecJson,
): Promise<ServiceSpecJson> {
  if (!flags.isSet('network-add', 'network-rm')) return spec
  const removed: string[] = []
  for (const name of flags.all('network-rm')) removed.push(await networkId(api, name))
  // Drop the deprecated top-level Networks field. Otherwise that field would take effect again when
  // the last network is removed from the task template.
  const { Networks: legacy = [], ...rest } = spec
  const { Networks: old = legacy, ...task } = spec.TaskTemplate ?? {}
  let networks = old.filter((network) => !removed.includes(network.Target ?? ''))
  for (const added of flags.all('network-add').map(parseNetwork)) {
    const id = await networkId(api, added.Target ?? '')
    if (networks.some((network) => network.Target === id)) {
      throw invalid(`service is already attached to network ${added.Target}`)
    }
    networks = [...networks, { ...added, Target: id }]
  }
  const sorted = networks.toSorted((one, other) =>
    (one.Target ?? '') < (other.Target ?? '') ? -1 : 1,
  )
  return {
    ...rest,
    TaskTemplate: { ...task, ...(sorted.length === 0 ? {} : { Networks: sorted }) },
  }
}

/**
 * Applies the flags for secrets, configs and the credential spec. The credential spec is handled
 * here because it may be stored in a config.
 */
async function changeFiles(
  context: CommandContext,
  spec: ServiceSpecJson,
): Promise<ServiceSpecJson> {
  const { api, flags } = context
  const {
    Secrets: oldSecrets = [],
    Configs: oldConfigs = [],
    ...container
  } = spec.TaskTemplate?.ContainerSpec ?? {}
  const secrets = [
    ...oldSecrets.filter(
      (one) =>
        !matchesArgument(flags.all('secret-rm'), secretNamed(one), oldSecrets.map(secretNamed)),
    ),
    ...(await resolveSecrets(api, fileReferences(context, 'secret', '-add'))),
  ]
  const hasCredentials = flags.isSet('credential-spec')
  const credentials = parseCredentialSpec(flags.text('credential-spec'))
  const usedId = hasCredentials ? '' : (container.Privileges?.CredentialSpec?.Config ?? '')
  const kept = oldConfigs.filter((one) =>
    one.Runtime === undefined
      ? !matchesArgument(flags.all('config-rm'), configNamed(one), oldConfigs.map(configNamed))
      : one.ConfigName === credentials.Config || one.ConfigID === usedId,
  )
  const runtime = hasCredentials && credentials.Config !== '' ? credentials.Config : undefined
  const added = await resolveConfigs(api, fileReferences(context, 'config', '-add'), runtime)
  const configs = [...kept, ...added]
  return {
    ...spec,
    TaskTemplate: {
      ...spec.TaskTemplate,
      ContainerSpec: {
        ...container,
        ...(secrets.length === 0 ? {} : { Secrets: secrets }),
        ...(configs.length === 0 ? {} : { Configs: configs }),
        ...(hasCredentials ? changedCredentials(context, { container, credentials, configs }) : {}),
      },
    },
  }
}

const secretNamed = (one: SecretReferenceJson): Named => ({
  id: one.SecretID,
  name: one.SecretName,
})
const configNamed = (one: ConfigReferenceJson): Named => ({
  id: one.ConfigID,
  name: one.ConfigName,
})

interface Named {
  readonly id?: string | undefined
  readonly name?: string | undefined
}

/**
 * Reports whether the user typed an argument that refers to the secret or config `one`. An argument
 * is treated as a name if any object has that name. Otherwise it is treated as an ID or ID prefix.
 */
function matchesArgument(typed: readonly string[], one: Named, all: readonly Named[]): boolean {
  return typed.some((word) => {
    if (word === '') return false
    const isName = all.some(({ name }) => name === word)
    return isName ? one.name === word : one.id?.startsWith(word) === true
  })
}

function changedCredentials(
  { flags }: CommandContext,
  change: {
    readonly container: { readonly Privileges?: object }
    readonly credentials: ReturnType<typeof parseCredentialSpec>
    readonly configs: readonly ConfigReferenceJson[]
  },
) {
  const old = change.container.Privileges
  if (flags.text('credential-spec') === '') {
    return old === undefined ? {} : { Privileges: { ...old, CredentialSpec: null } }
  }
  const { Privileges: changed } = credentialsChange(change.credentials, change.configs)
  return { Privileges: { ...old, ...changed } }
}

/** Runs `service rollback`. */
export async function rollbackService(context: CommandContext): Promise<undefined> {
  const name = context.args[0] ?? ''
  const service = await getService(context.api, name)
  await sendUpdate(context, { service, spec: service.Spec ?? {}, query: { rollback: 'previous' } })
  writeLine(context.io.stdout, name)
  await follow(context, { name, before: service, isRollback: true }, service)
  return undefined
}

/**
 * Runs `service scale`. Each service is scaled independently, and all errors are reported at the
 * end.
 */
export async function scaleServices(context: CommandContext): Promise<undefined> {
  const errors: string[] = []
  const scaled: ServiceChange[] = []
  for (const arg of context.args) {
    const { before: name, after: count } = cut(arg, '=')
    try {
      const before = await retryOnConflict(() => scaleService(context, name, count))
      const isChanged = before.Spec?.Mode?.Replicated?.Replicas !== replicaCount(count)
      scaled.push({ id: before.ID, name, isChanged, before })
    } catch (error) {
      errors.push(`${name}: ${messageOf(error)}`)
    }
  }
  const awaited = shouldWait(context) ? scaled : []
  const result = await waitOnServices(context, awaited, { isQuiet: false })
  checkWait({ ending: result.ending, errors: [...errors, ...result.errors] })
  return undefined
}

/** Changes the number of replicas, and returns the service as it was before the change. */
async function scaleService(
  context: CommandContext,
  name: string,
  count: string,
): Promise<ServiceJson> {
  const replicas = replicaCount(count)
  const service = await getService(context.api, name)
  const spec = service.Spec ?? {}
  const { Replicated: replicated, ReplicatedJob: job } = spec.Mode ?? {}
  if (replicated === undefined && job === undefined) {
    throw exitError('scale can only be used with replicated or replicated-job mode', 1)
  }
  const mode =
    replicated === undefined
      ? { ReplicatedJob: { ...job, TotalCompletions: replicas } }
      : { Replicated: { ...replicated, Replicas: replicas } }
  await sendUpdate(context, { service, spec: { ...spec, Mode: mode } })
  writeLine(context.io.stdout, `${name} scaled to ${replicas}`)
  return service
}

function replicaCount(text: string): number {
  try {
    return parseUint(text, { base: 10, bits: 64 })
  } catch (error) {
    throw exitError(`invalid replicas value ${text}: ${messageOf(error)}`, 1)
  }
}

/**
 * Runs `service rebalance`. The command does not wait, and the tasks move at the pace of each
 * service's update policy.
 */
export async function rebalanceServices({ api, args, io }: CommandContext): Promise<undefined> {
  await forEachName(args, async (name) => {
    await api.post(`/skep/services/${encodeURIComponent(name)}/rebalance`)
    const { Spec } = await getService(api, name)
    warnOfLeftData(io, Spec)
    writeLine(io.stdout, name)
  })
  return undefined
}

/** Runs `service rm`. */
export async function removeServices({ api, args, io }: CommandContext): Promise<undefined> {
  await forEachName(args, async (name) => {
    await api.delete(`/services/${encodeURIComponent(name)}`)
    writeLine(io.stdout, name)
  })
  return undefined
}
