// Expands Go templates in a task's spec, as Swarm does. Templates are allowed in the values of
// environment variables, in mounts, in the host name, and in secrets and configs that use the
// golang template driver.
//
//   {{.Service.ID}} {{.Service.Name}} {{.Service.Labels}}       {{join "," "a" "b"}}
//   {{.Node.ID}} {{.Node.Hostname}} {{.Node.Platform}}          {{secret "x"}} {{config "x"}} {{env "X"}}
//   {{.Task.ID}} {{.Task.Name}} {{.Task.Slot}}                  (these three in secrets and configs only)
//
// A node expands the templates when it creates a container. Managers also expand them for a dummy
// task, so that an invalid template is reported to the user who submits it.

import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import { asId, type ServiceId, type TaskId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { quote } from '../base/schema.ts'
import type { Labels } from '../object/meta.ts'
import type { GenericResource, Platform } from '../object/node.ts'
import type { ContainerSpec, Mount, ServiceSpec } from '../object/service.ts'
import { shownSlot, type Task, taskName } from '../object/task.ts'
import type { TemplateFunction } from './functions.ts'
import { makeStruct, type Struct } from './go-print.ts'
import { decodeGoText, encodeGoText } from './go-text.ts'
import { compileTemplate, runTemplate, stepCharacters } from './template.ts'

/** The node properties that templates can access. */
export interface TemplateHost {
  readonly hostname: string
  readonly platform: Platform
}

/** The task properties that templates can access. */
export type TemplateTask = Pick<
  Task,
  'id' | 'serviceId' | 'serviceName' | 'serviceLabels' | 'slot' | 'nodeId' | 'spec'
> &
  Partial<Pick<Task, 'genericResources' | 'jobIteration' | 'nodeEnv'>>

type NamedTask = Omit<TemplateTask, 'spec'>

/** The name of the template driver that enables templates in a secret or config. */
const templateDriver = 'golang'

const functions: Readonly<Record<string, TemplateFunction>> = {
  join: (separator, ...texts) => texts.map(String).join(String(separator)),
}

/** Builds the data that a template sees, with its Service, Node and Task fields. */
function contextOf(task: NamedTask, node: TemplateHost, typeName: string): Struct {
  const { architecture, os } = node.platform
  return makeStruct(typeName, {
    Service: makeStruct('struct { ID string; Name string; Labels map[string]string }', {
      ID: task.serviceId,
      Name: task.serviceName,
      Labels: task.serviceLabels,
    }),
    Node: makeStruct('struct { ID string; Hostname string; Platform template.Platform }', {
      ID: task.nodeId ?? '',
      Hostname: node.hostname,
      Platform: makeStruct('template.Platform', { Architecture: architecture, OS: os }),
    }),
    Task: makeStruct('struct { ID string; Name string; Slot string }', {
      ID: task.id,
      Name: taskName(task),
      Slot: String(shownSlot(task) || (task.nodeId ?? '')),
    }),
  })
}

type Expand = (text: string) => string

/**
 * Returns the task's container spec with its templates expanded, and with its generic resources
 * and node labels added as environment variables. Throws `invalid-argument` with Swarm's message.
 */
export function expandContainer(task: TemplateTask, node: TemplateHost): ContainerSpec {
  const { container } = task.spec
  const { env = [], hostname } = container
  const { nodeEnv = [], genericResources = [] } = task
  const added = [...nodeEnv, ...resourceEnv(genericResources)]
  // Programs disagree on which of two entries with the same name counts.
  const own = env.filter(
    (entry) => !nodeEnv.some((each) => each.startsWith(`${entry.split('=', 1)[0]}=`)),
  )
  const expand = expander(task, node)
  const all = wrapped('expanding env failed', () => own.map((entry) => expandEnv(expand, entry)))
  const mounts = expandMounts(task, node)
  return {
    ...container,
    ...(all.length + added.length === 0 ? {} : { env: [...all, ...added] }),
    ...(mounts.length === 0 ? {} : { mounts }),
    ...(hostname === undefined ? {} : { hostname: expandHostname(task, node) }),
  }
}

/**
 * Returns the task's hostname with its templates expanded, or '' if the task has none. Throws
 * `invalid-argument` with Swarm's message.
 */
export function expandHostname(task: TemplateTask, node: TemplateHost): string {
  const { hostname = '' } = task.spec.container
  return wrapped('expanding hostname failed', () => expander(task, node)(hostname))
}

/**
 * Returns the task's mounts in order, with their templates expanded. Throws `invalid-argument` with
 * Swarm's message.
 */
export function expandMounts(task: TemplateTask, node: TemplateHost): readonly Mount[] {
  const expand = expander(task, node)
  return wrapped('expanding mounts failed', () =>
    (task.spec.container.mounts ?? []).map((mount) => expandMount(expand, mount)),
  )
}

const sampleHost: TemplateHost = { hostname: '', platform: { architecture: '', os: '' } }
const sampleTask: NamedTask = {
  id: asId<TaskId>('task'),
  serviceId: asId<ServiceId>('service'),
  serviceName: '',
  serviceLabels: {},
  slot: 1,
}

/** A deployment measures each spec several times. */
const stepCounts = new WeakMap<
  Labels,
  { readonly container: ContainerSpec; readonly count: number }
>()

/** Returns the work of expanding the templates of one task. */
export function countTemplateSteps({ name, labels, task }: ServiceSpec): number {
  const { env = [], hostname = '', mounts = [] } = task.container
  const known = stepCounts.get(labels)
  if (equal(known?.container, task.container)) return known?.count ?? 0
  let characters = 0
  const sample = { ...sampleTask, serviceName: name, serviceLabels: labels }
  const expand = expander(sample, sampleHost, (more) => {
    characters += more
    if (characters > workCharactersMax) throw tooLarge()
  })
  try {
    for (const text of [hostname, ...env]) expand(text)
    for (const mount of mounts) expandMount(expand, mount)
  } catch (error) {
    // Validation reports an invalid template.
    if (!(error instanceof CodedError)) throw error
  }
  const count = Math.ceil(characters / stepCharacters)
  if (count > 0) stepCounts.set(labels, { container: task.container, count })
  return count
}

/** Reports whether a text is a template that can be expanded for a task. */
export function isExpandable(text: string): boolean {
  try {
    expander(sampleTask, sampleHost)(text)
    return true
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return false
  }
}

function expander(task: NamedTask, node: TemplateHost, onWork = limitWork()): Expand {
  let context: Struct | undefined
  const run = limitedRunner(onWork)
  return (text) => {
    // A spec with a longer text is rejected because of its size, so the text need not be parsed.
    if (!text.includes('{{') || text.length > limits.serviceSpecBytesMax) return text
    context ??= contextOf(task, node, '*template.Context')
    // Lone UTF-16 surrogates in the result are replaced. The result can be a volume name, which is
    // written to the Raft log, and the log accepts only well-formed Unicode.
    return run(text, context, functions).toWellFormed()
  }
}

/**
 * The limit on the work of a spec's templates, in characters. Managers expand the templates of deploy
 * keys and repositories, and do nothing else meanwhile.
 */
const workCharactersMax = 8 * 2 ** 20

function tooLarge(): CodedError {
  const text = `the templates are too complex or process more than ${workCharactersMax / 2 ** 20} MiB of text: simplify them`
  return new CodedError('invalid-argument', text)
}

/** Returns an `onWork` function for `runTemplate` that throws when its limit is exceeded. */
export function limitWork(): (characters: number) => void {
  let total = 0
  return (characters) => {
    total += characters
    if (total > workCharactersMax) throw tooLarge()
  }
}

/** Returns a function that runs templates. All of its calls share one limit. */
function limitedRunner(onWork = limitWork()) {
  const onToken = (): void => onWork(stepCharacters)
  return (
    text: string,
    context: Struct,
    known: Readonly<Record<string, TemplateFunction>>,
  ): string => {
    try {
      const template = compileTemplate(text, {
        name: 'expansion',
        functions: Object.keys(known),
        onToken,
      })
      return runTemplate(template, context, { functions: known, isStrict: true, onWork })
    } catch (error) {
      // A single call can exceed the maximum length of a string, or the size of the stack.
      throw error instanceof RangeError ? tooLarge() : error
    }
  }
}

/** Expands the value of a `NAME=value` entry. The name is not expanded. */
function expandEnv(expand: Expand, entry: string): string {
  const at = entry.indexOf('=')
  if (at < 0 || !entry.includes('{{')) return entry
  return wrapped(
    `expanding env ${quote(entry)}`,
    () => `${entry.slice(0, at)}=${expand(entry.slice(at + 1))}`,
  )
}

function expandMount(expand: Expand, mount: Mount): Mount {
  const { source, target, volume } = mount
  const each = (record: Readonly<Record<string, string>>): Readonly<Record<string, string>> =>
    Object.fromEntries(
      Object.entries(record).map(([key, value]) => [
        key,
        wrapped(`expanding map entry ${quote(key)}=${quote(value)}`, () => expand(value)),
      ]),
    )
  const labels = volume?.labels
  const driver = volume?.driver
  return {
    ...mount,
    ...(source === undefined
      ? {}
      : { source: wrapped(`expanding mount source ${quote(source)}`, () => expand(source)) }),
    target: wrapped(`expanding mount target ${quote(target)}`, () => expand(target)),
    ...(volume === undefined
      ? {}
      : {
          volume: {
            ...volume,
            ...(labels === undefined
              ? {}
              : { labels: wrapped('expanding volume labels', () => each(labels)) }),
            ...(driver === undefined
              ? {}
              : {
                  driver: {
                    ...driver,
                    options: wrapped('expanding volume driver config', () => each(driver.options)),
                  },
                }),
          },
        }),
  }
}

/** Runs `expand`, and prefixes any error with `what`, in the style of Go's wrapped errors. */
function wrapped<T>(what: string, expand: () => T): T {
  try {
    return expand()
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    throw new CodedError(error.code, `${what}: ${error.message}`, { detail: error.detail })
  }
}

/**
 * Returns variables such as DOCKER_RESOURCE_GPU=GPU-a,GPU-b for the generic resources assigned to a
 * task.
 */
function resourceEnv(resources: readonly GenericResource[]): readonly string[] {
  const byKind = Map.groupBy(resources, ({ kind }) => kind)
  return [...byKind].map(
    ([kind, list]) =>
      `DOCKER_RESOURCE_${kind.toUpperCase()}=${list.map(({ value }) => value).join(',')}`,
  )
}

/** Looks up the contents of the task's other secrets and configs by their target paths. */
export interface PayloadSources {
  readonly secret: (target: string) => Uint8Array | undefined
  readonly config: (target: string) => Uint8Array | undefined
}

/**
 * Throws if a secret or config has an invalid template or an unknown template driver. Swarm has no
 * such check, so in Swarm every task that uses such an object fails.
 */
export function checkTemplating({
  templating,
  data,
}: {
  readonly templating?: { readonly name: string }
  readonly data: Uint8Array
}): void {
  if (templating === undefined) return
  if (templating.name !== templateDriver) {
    throw new CodedError(
      'not-supported',
      `--template-driver ${templating.name}: unknown template driver; use ${templateDriver}`,
      { detail: { path: 'Spec.Templating' } },
    )
  }
  const [first = 0, second = 0] = data
  if (first + second === 0xff + 0xfe && Math.abs(first - second) === 1) {
    throw new CodedError(
      'invalid-argument',
      'a template in UTF-16 cannot be expanded: save the file as UTF-8',
    )
  }
  const known = [...Object.keys(functions), 'secret', 'config', 'env']
  const onWork = limitWork()
  const onToken = (): void => onWork(stepCharacters)
  compileTemplate(decodeGoText(data), { name: 'expansion', functions: known, onToken })
}

/**
 * Expands the template of a secret or config for a task. Throws `invalid-argument` with Go's message.
 */
export function expandPayload(
  data: Uint8Array,
  {
    task,
    node,
    sources,
  }: {
    readonly task: TemplateTask
    readonly node: TemplateHost
    readonly sources: PayloadSources
  },
): Uint8Array {
  const context = contextOf(task, node, '*template.PayloadContext')
  const file =
    (word: 'secret' | 'config'): TemplateFunction =>
    (target) => {
      const found = sources[word](String(target))
      if (found !== undefined) return decodeGoText(found)
      throw new CodedError('invalid-argument', `${word} target ${target} not found`)
    }
  const text = limitedRunner()(decodeGoText(data), context, {
    ...functions,
    secret: file('secret'),
    config: file('config'),
    env: (name) =>
      variable([...(task.nodeEnv ?? []), ...(task.spec.container.env ?? [])], String(name)),
  })
  return encodeGoText(text)
}

/**
 * Returns the value of an environment variable as written in the spec, without expanding templates
 * in it.
 */
function variable(env: readonly string[], name: string): string {
  return env.find((entry) => entry.startsWith(`${name}=`))?.slice(name.length + 1) ?? ''
}
