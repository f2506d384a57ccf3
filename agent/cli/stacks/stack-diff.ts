// Implements `stack diff`, which shows what `stack deploy` would change without changing anything.
//
//   + config shop_motd
//   ~ service shop_web
//       TaskTemplate.ContainerSpec.Image: "shop/web:1.0" -> "shop/web:2.0"
//   - service shop_old (with --prune)

import { hasCode } from '../../../core/base/error.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { isZero } from '../../../core/compose/reader.ts'
import { rulesTitles } from '../../../core/compose/rules.ts'
import {
  type NamedId,
  type StackObject,
  stackFiles,
  stackNetworks,
  stackService,
} from '../../../core/compose/stack.ts'
import { imageLabel, scopedName } from '../../../core/compose/stack-json.ts'
import { writtenLabels } from '../../../core/spec/lifted-labels.ts'
import type { NetworkJson, ObjectJson, ServiceJson } from '../api-json.ts'
import type { CliIo, CliOutput } from '../cli-io.ts'
import { type CommandContext, messageOf } from '../command.ts'
import { withDefaultTag } from '../images/image-names.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { type Colour, paint } from '../output/colour.ts'
import type { DataObjectKind } from '../secrets/secrets-and-configs.ts'
import { type LoadedFiles, loadFiles } from './compose-files.ts'
import { followedImage } from './followed-image.ts'
import {
  type Contents,
  contentChangeMessage,
  findObjects,
  isVersion,
  versionOf,
  type WantedFiles,
} from './secret-versions.ts'
import { withPlannedBinds } from './stack-binds.ts'
import { withImageIds } from './stack-builds.ts'
import { checkStack } from './stack-check.ts'
import { checkStackName, stackObjects } from './stack-list.ts'
import { labelsOfRules, withLabels } from './stack-rules.ts'
import { writtenSpec } from './written-spec.ts'

/** One object that would be added, changed or removed. `details` lists the changed fields. */
interface Change {
  readonly sign: '+' | '~' | '-'
  readonly what: string
  readonly details?: readonly string[]
}

const colours: Readonly<Record<Change['sign'], Colour>> = {
  '+': 'green',
  '~': 'yellow',
  '-': 'red',
}

/** Runs `stack diff`. */
export async function diffStack(context: CommandContext): Promise<number> {
  const { flags, io } = context
  for (const name of context.args) checkStackName(name)
  const loaded = await loadFiles(context, { isInterpolating: true, isForCluster: true })
  checkStackName(loaded.stack)
  const contents = await checkStack(io, loaded)
  if (loaded.deployed.failure !== undefined) throw loaded.deployed.failure
  const planned = await withPlannedBinds(context, await withImageIds(context, loaded), contents)
  const changes = await findChanges(context, planned.loaded, planned.contents)
  writeChanges(io, io.stdout, changes)
  if (changes.length === 0) writeLine(io.stdout, `Nothing would change in stack ${loaded.stack}`)
  return flags.isOn('exit-code') && changes.length > 0 ? 1 : 0
}

/** Lists the changes of a deployment that switches a deployed stack to the other rules. */
export async function warnOfSwitch(
  context: CommandContext,
  loaded: LoadedFiles,
  contents: Contents,
): Promise<void> {
  const { stack, deployed, file } = loaded
  const { rules = 'swarm' } = file
  if (deployed.stored === undefined || deployed.stored.rules === rules) return
  const { io } = context
  const changes = await findChanges(context, loaded, contents)
  const from = rulesTitles[deployed.stored.rules]
  writeWarning(
    io,
    `Stack ${stack} switches from ${from} to ${rulesTitles[rules]}, with the following changes. The tasks of a service are replaced if its TaskTemplate changes.`,
  )
  writeChanges(io, io.stderr, changes)
}

function writeChanges(io: CliIo, output: CliOutput, changes: readonly Change[]): void {
  for (const { sign, what, details = [] } of changes) {
    const line = paint(io, output, { text: `${sign} ${what}`, colour: colours[sign] })
    writeLine(output, [line, ...details.map((detail) => `    ${detail}`)].join('\n'))
  }
}

async function findChanges(
  context: CommandContext,
  loaded: LoadedFiles,
  contents: Contents,
): Promise<readonly Change[]> {
  const { api } = context
  const { file, explain, leftOut, stack } = loaded
  const labels = labelsOfRules(loaded)
  const existing = await stackObjects(api, stack)
  // Services also refer to external networks, which do not carry the stack's label.
  const networks: readonly NetworkJson[] = await api.get('/networks')
  try {
    const secrets = await diffFiles(context, { stack, file, contents, kind: 'secret' })
    const configs = await diffFiles(context, { stack, file, contents, kind: 'config' })
    const plan = {
      stack,
      file,
      leftOut,
      labels,
      secrets: secrets.current,
      configs: configs.current,
      seccompProfile: (path: string) => contents.get(path) ?? '',
    }
    return [
      ...diffNetworks(plan, existing.networks),
      ...secrets.changes,
      ...configs.changes,
      ...diffServices(plan, { services: existing.services, networks }),
    ]
  } catch (error) {
    throw explain(error)
  }
}

interface Plan {
  readonly stack: string
  readonly file: ComposeFile
  readonly leftOut: readonly string[]
  /** The labels that record the rules of the stack. */
  readonly labels: Readonly<Record<string, string>>
  readonly seccompProfile: (path: string) => string
  readonly secrets: ReadonlyMap<string, NamedId>
  readonly configs: ReadonlyMap<string, NamedId>
}

function diffNetworks({ stack, file }: Plan, existing: readonly NetworkJson[]): readonly Change[] {
  const names = new Set(existing.map((network) => network.Name))
  return stackNetworks(stack, file)
    .own.filter(({ name }) => !names.has(name))
    .map(({ name }) => ({ sign: '+', what: `network ${name}` }))
}

/**
 * Determines which secrets or configs would be created, and the names by which services would refer
 * to them.
 */
async function diffFiles(
  context: CommandContext,
  { stack, file, contents, kind }: WantedFiles,
): Promise<{
  readonly current: ReadonlyMap<string, NamedId>
  readonly changes: readonly Change[]
}> {
  const objects = file[`${kind}s`] ?? {}
  const current = new Map(
    Object.entries(objects).map(([key, { name = key }]) => [key, { name, id: '' }]),
  )
  const own = stackFiles(stack, objects, (key) => contents.get(`${kind}s.${key}`) ?? '')
  if (own.length === 0) return { current, changes: [] }
  const names = own.map(({ name }) => name)
  const known = await findObjects(context, kind, names)
  const changes: Change[] = []
  for (const object of own) {
    const versions = known.filter((one) => isVersion(one, { stack, name: object.name }))
    const same = await findSame(context, { kind, object, versions })
    const name = same ?? (versions.length === 0 ? object : versionOf(kind, object)).name
    current.set(object.key, { name, id: '' })
    if (same !== undefined) continue
    const rolled = versions.length === 0 ? '' : ` (new content of ${object.name})`
    changes.push({ sign: '+', what: `${kind} ${name}${rolled}` })
  }
  return { current, changes }
}

/**
 * Returns the name of the existing version of a secret or config that has the desired contents, if
 * there is one.
 */
async function findSame(
  context: CommandContext,
  options: {
    readonly kind: DataObjectKind
    readonly object: StackObject
    readonly versions: readonly ObjectJson[]
  },
): Promise<string | undefined> {
  for (const old of options.versions) {
    if (await hasContent(context, { ...options, old })) return old.Spec?.Name
  }
  return undefined
}

/**
 * Reports whether an existing secret or config has the desired contents. The API never reveals a
 * secret, so the contents cannot be compared here. Instead, this function sends an update with the
 * version number 0. That update always fails, and the error message shows whether the contents
 * differ or only the version number is wrong.
 */
async function hasContent(
  { api }: CommandContext,
  { kind, object, old }: { kind: DataObjectKind; object: StackObject; old: ObjectJson },
): Promise<boolean> {
  if (kind === 'config') return old.Spec?.Data === object.body['Data']
  try {
    const body = { ...object.body, Name: old.Spec?.Name }
    await api.post(`/secrets/${old.ID}/update`, { query: { version: '0' }, body })
    return true
  } catch (error) {
    if (messageOf(error).includes(contentChangeMessage)) return false
    // Any other invalid request, such as a file that cannot be decrypted, would also fail to deploy.
    if (!hasCode(error, 'internal', 'conflict')) throw error
    return true
  }
}

function diffServices(
  plan: Plan,
  existing: {
    readonly services: readonly ServiceJson[]
    readonly networks: readonly NetworkJson[]
  },
): readonly Change[] {
  const networks = new Map(existing.networks.map(({ Id: id, Name: name = '' }) => [id, name]))
  const old = new Map(existing.services.map((service) => [service.Spec?.Name ?? '', service]))
  const keys = [...Object.keys(plan.file.services), ...plan.leftOut]
  const wanted = keys.map((key) => scopedName(plan.stack, key))
  const changed = Object.keys(plan.file.services).flatMap((key): readonly Change[] => {
    const name = scopedName(plan.stack, key)
    const before = old.get(name)?.Spec
    const service = plan.file.services[key]
    const image = followedImage(service, before) ?? withDefaultTag(service?.image ?? '')
    const hasReplicas = before?.Mode?.Replicated !== undefined
    const after = withLabels(stackService(key, { ...plan, image, hasReplicas }), plan.labels)
    if (before === undefined) return [{ sign: '+', what: `service ${name}` }]
    // A switch to Swarm's rules really removes the mounts for the image's VOLUME paths.
    const written =
      plan.file.rules === 'compose'
        ? writtenSpec(before)
        : { ...before, Labels: writtenLabels(before.Labels ?? {}) }
    const details = differences(comparable(written, networks), comparable(after, networks))
    return details.length === 0 ? [] : [{ sign: '~', what: `service ${name}`, details }]
  })
  const left = [...old.keys()].filter((name) => !wanted.includes(name)).sort()
  return [
    ...changed,
    ...left.map((name): Change => ({ sign: '-', what: `service ${name} (with --prune)` })),
  ]
}

/** The defaults that managers fill in for fields that a spec omits. */
const defaults: Readonly<Record<string, unknown>> = {
  'TaskTemplate.Runtime': 'container',
  'TaskTemplate.ContainerSpec.Isolation': 'default',
  'TaskTemplate.ContainerSpec.Mounts[].BindOptions.Propagation': 'rprivate',
  'Mode.Replicated.Replicas': 1,
  'Mode.ReplicatedJob.MaxConcurrent': 1,
  'Mode.ReplicatedJob.TotalCompletions': 1,
  'EndpointSpec.Mode': 'vip',
  'EndpointSpec.Ports[].Protocol': 'tcp',
  'EndpointSpec.Ports[].PublishMode': 'ingress',
  'UpdateConfig.FailureAction': 'pause',
  'UpdateConfig.Order': 'stop-first',
  'RollbackConfig.FailureAction': 'pause',
  'RollbackConfig.Order': 'stop-first',
}

/** The lists whose order has no meaning. They are sorted before they are compared. */
const unorderedLists = /\.(Mounts|Groups|Networks|Aliases|Constraints)$/

/**
 * Flattens a service spec to a map from field path to value, so that two specs can be compared.
 * Values that come from a manager or a registry, and not from the Compose file, are omitted.
 */
export function comparable(
  spec: object,
  networks: ReadonlyMap<string, string>,
): ReadonlyMap<string, unknown> {
  const values = new Map<string, unknown>()
  const sortKey = (item: unknown): string => {
    const isTargeted = typeof item === 'object' && item !== null && 'Target' in item
    const key = String(isTargeted ? item.Target : item)
    return networks.get(key) ?? key
  }
  const visit = (value: unknown, path: string): void => {
    if (isZero(value) || defaults[path.replace(/\[\d+\]/g, '[]')] === value) return
    if (/(SecretID|ConfigID|ForceUpdate|Placement\.Platforms)$/.test(path)) return
    if (path.startsWith(`Labels.${imageLabel}`)) return
    if (typeof value === 'object' && value !== null) {
      const isList = Array.isArray(value)
      const items =
        isList && unorderedLists.test(path)
          ? value.toSorted((a, b) => sortKey(a).localeCompare(sortKey(b)))
          : value
      for (const [key, item] of Object.entries(items)) {
        visit(item, isList ? `${path}[${key}]` : path === '' ? key : `${path}.${key}`)
      }
    } else if (/Networks\[\d+\]\.Target$/.test(path))
      values.set(path, networks.get(String(value)) ?? value)
    else if (path.endsWith('ContainerSpec.Image'))
      values.set(path, String(value).replace(/@.*$/, ''))
    else values.set(path, value)
  }
  visit(spec, '')
  return values
}

export function differences(
  before: ReadonlyMap<string, unknown>,
  after: ReadonlyMap<string, unknown>,
): readonly string[] {
  const paths = [...new Set([...before.keys(), ...after.keys()])].sort()
  return paths
    .filter((path) => before.get(path) !== after.get(path))
    .map((path) => {
      const [old, now] = [before, after].map((values) => JSON.stringify(values.get(path)) ?? 'none')
      return `${path}: ${old} -> ${now}`
    })
}
