// Implements `agent swarm import`, which copies a running Docker Swarm into this cluster.
//
//   read both clusters --> plan (core/import) --> ask Skep about the services --> print --> create

import { encodeBase64 } from '../../../core/base/base64.ts'
import { list, record, text, texts } from '../../../core/base/loose-json.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import type { ImportInput } from '../../../core/import/context.ts'
import { nextSteps } from '../../../core/import/next-steps.ts'
import { type ImportPlan, planImport } from '../../../core/import/plan.ts'
import { readSnapshot, type Snapshot, withFileIds } from '../../../core/import/snapshot.ts'
import type { SecretSpec } from '../../../core/object/secret.ts'
import { formatSwarmHold, swarmHoldLabel } from '../../../core/object/swarm-hold.ts'
import { driverJson } from '../../../core/spec/common-json.ts'
import { formatNetworkSpec } from '../../../core/spec/network-json.ts'
import { explainPull } from '../../../core/spec/pull-faults.ts'
import { serviceSpecJson } from '../../../core/spec/service-json.ts'
import { asSentence, formatCount } from '../../../core/status/wording.ts'
import { isOlder } from '../../base/api-version.ts'
import type { ApiClient } from '../api.ts'
import type { InfoJson, NodeJson, ServiceJson } from '../api-json.ts'
import { type CommandContext, exitError, messageOf } from '../command.ts'
import { type WarningsJson, writeLines, writeWarning, writeWarnings } from '../messages.ts'
import { retryOnConflict } from '../retry-on-conflict.ts'
import { inBatches } from '../stacks/resolve/stack-placement.ts'
import { readLists, SwarmSource } from './import-source.ts'

/** Older agents give a task Docker's socket, and fail a task that has waited a minute for Swarm. */
const agentVersionMin = '0.3.0'
/** A registry that responds later than this is not checked. */
const registryMsMax = 5_000

export async function importSwarm(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const source = new SwarmSource(flags.text('from'))
  const { plan, cluster, swarm } = await makePlan(context, source).finally(() => source.close())
  await checkServices(api, plan)
  const say = (line = ''): void => writeLines(io.stdout, [line])
  for (const note of plan.notes) say(note)
  for (const warning of plan.warnings) writeWarning(io, warning)
  if (plan.obstacles.length > 0) {
    const head = `Nothing was imported, because of ${formatCount(plan.obstacles.length, 'obstacle')}:`
    throw exitError(
      [head, ...plan.obstacles.map((each) => `- ${sanitizeText(each)}`)].join('\n'),
      1,
    )
  }
  const isDry = flags.isOn('dry-run')
  const writes = writesOf(api, { plan, cluster })
  for (const { verb, what, send } of writes) {
    say(`${isDry ? `Would ${verb}` : progressWords[verb]} ${what}`)
    if (isDry) continue
    const answer = await send().catch((error: unknown) => {
      const remedy =
        'The import is incomplete, so keep the Swarm running. Run the command again to continue.'
      throw exitError(`failed to ${verb} ${what}: ${messageOf(error)}\n${remedy}`, 1)
    })
    writeWarnings(io, answer)
  }
  if (writes.length === 0) say('There is nothing left to import.')
  if (isDry) say('Nothing was changed. To import, run the command without --dry-run.')
  if (isDry || plan.services.length === 0) return undefined
  say()
  say('Swarm still runs these services. To switch to Skep, run:')
  const specs = plan.services.map(({ spec }) => spec)
  for (const line of nextSteps(specs, swarm, dockerCommand(context))) say(`  ${line}`)
  return undefined
}

/** Docker's CLI may be set up for Skep, where `docker stack rm` would remove the imported stacks. */
function dockerCommand({ flags, io }: CommandContext): string {
  const isDefault = !flags.isSet('from') && !io.env['DOCKER_HOST'] && !io.env['DOCKER_CONTEXT']
  return isDefault ? 'docker' : `docker -H ${shellWord(flags.text('from'))}`
}

async function makePlan(
  { api, args, flags }: CommandContext,
  source: SwarmSource,
): Promise<{ readonly plan: ImportPlan } & Pick<ImportInput, 'cluster' | 'swarm'>> {
  const { cluster, volumes } = await readCluster(api)
  const swarm = readSnapshot(await source.read())
  const imageVolumes = new Map<string, readonly string[]>()
  for (const image of new Set(swarm.services.map(({ spec }) => spec.task.container.image))) {
    const paths = await source.imageVolumes(image)
    if (paths !== undefined) imageVolumes.set(image, paths)
  }
  const secretData = new Map<string, Uint8Array>()
  const included = flags.all('include')
  const input = { swarm, cluster, names: args, included, volumes, imageVolumes, secretData }
  // The first plan only determines which secrets are needed, so that no others are read.
  for (const file of planImport(input).secretFiles) {
    const data = secretData.get(file.name) ?? (await source.readSecret(file))
    if (data !== undefined) secretData.set(file.name, data)
  }
  const plan = planImport(input)
  const used = plan.services.flatMap(({ spec }) =>
    spec.task.networks.map(({ target }) => String(target)),
  )
  for (const name of new Set(await source.attachedNetworks())) {
    if (!used.includes(name)) continue
    plan.warnings.push(
      `Standalone containers use Swarm's network ${name}, and will not reach the imported services. Create them again with "agent container run --network ${name}".`,
    )
  }
  return { plan, cluster, swarm }
}

async function readCluster(api: ApiClient): Promise<Pick<ImportInput, 'cluster' | 'volumes'>> {
  const info = await api.get<InfoJson>('/info')
  if (info.Agent === undefined)
    throw exitError(
      `${api.host} is not a Skep agent: name the Swarm with --from, and Skep with --host`,
      1,
    )
  const responses = await readLists(info, (path) => api.get(path))
  for (const { Agent, Description } of list(responses.nodes).map(record)) {
    const version = text(record(Agent)['Version'])
    if (version === '' || !isOlder(version, agentVersionMin)) continue
    const node = text(record(Description)['Hostname'])
    throw exitError(
      `${node} runs Skep ${version}, but an import needs ${agentVersionMin}: run "agent upgrade" first`,
      1,
    )
  }
  const volumes = list(record(await api.get('/skep/volumes'))['Volumes'])
    .map(record)
    .filter(({ State }) => State === 'used' || State === 'unused')
    .map(({ Name, Node, Driver, Options, State }) => ({
      name: text(Name),
      nodeId: text(record(Node)['ID']),
      driver: text(Driver),
      options: texts(Options),
      isUsed: State === 'used',
    }))
  return { cluster: readSnapshot(responses), volumes }
}

/** Adds what only Skep knows to the plan: the features and paths of its nodes, and its logins. */
async function checkServices(
  api: ApiClient,
  { services, obstacles, warnings }: ImportPlan,
): Promise<void> {
  const specs = services.filter(({ action }) => action !== 'keep').map(({ trial }) => trial)
  const trials = specs.map((spec) => ({ key: spec.name, spec: serviceSpecJson.format(spec) }))
  for (const batch of inBatches(trials)) {
    const body = { Services: batch.map(({ spec }) => spec) }
    const { Problems } = record(await api.post('/skep/services/check', { body }))
    for (const { Unsupported, Message } of list(Problems).map(record)) {
      if (Unsupported) obstacles.push(`The nodes lack a feature: ${asSentence(text(Message))}`)
      else warnings.push(text(Message))
    }
  }
  const images = new Set(specs.map(({ task }) => task.container.image))
  const signal = AbortSignal.timeout(registryMsMax)
  const failures = await Promise.all(
    [...images].map((image) =>
      api.get(`/distribution/${encodeURIComponent(image)}/json`, { signal }).then(
        () => '',
        (error: unknown) => explainPull(image, { failure: messageOf(error), login: undefined }),
      ),
    ),
  )
  for (const failure of failures.filter((each) => each.includes('agent login'))) {
    warnings.push(`Swarm does not reveal its registry credentials, and ${asSentence(failure)}`)
  }
}

const progressWords = { label: 'Labelling', create: 'Creating', start: 'Starting' }

interface Write {
  readonly verb: keyof typeof progressWords
  readonly what: string
  readonly send: () => Promise<WarningsJson | undefined>
}

function writesOf(
  api: ApiClient,
  { plan, cluster }: { readonly plan: ImportPlan; readonly cluster: Snapshot },
): readonly Write[] {
  const ids = new Map<string, string>([
    ...cluster.secrets.map(({ id, spec }) => [`secret ${spec.name}`, id] as const),
    ...cluster.configs.map(({ id, spec }) => [`config ${spec.name}`, id] as const),
  ])
  const headers = { 'X-Skep-Placement': 'checked' }
  const create = (kind: string, name: string, body: () => unknown): Write => ({
    verb: 'create',
    what: `${kind} ${name}`,
    send: async () => {
      const answer = await api.post<WarningsJson & { readonly ID: string }>(`/${kind}s/create`, {
        body: body(),
        headers,
      })
      ids.set(`${kind} ${name}`, answer.ID)
      return answer
    },
  })
  const update =
    <T extends NodeJson | ServiceJson>(path: string, change: (old: T) => unknown): Write['send'] =>
    () =>
      retryOnConflict(async () => {
        const old = await api.get<T>(path)
        const query = { version: String(old.Version?.Index ?? 0) }
        return api.post(`${path}/update`, { body: change(old), query, headers })
      })
  return [
    ...plan.labels.map(
      ({ node, labels }): Write => ({
        verb: 'label',
        what: `node ${node.hostname} with ${Object.keys(labels).join(', ')}`,
        send: update<NodeJson>(`/nodes/${node.id}`, ({ Spec }) => ({
          ...Spec,
          Labels: { ...Spec?.Labels, ...labels },
        })),
      }),
    ),
    ...plan.networks.map((spec) => create('network', spec.name, () => formatNetworkSpec(spec))),
    ...plan.configs.map((spec) => create('config', spec.name, () => fileBody(spec))),
    ...plan.secrets.map((spec) => create('secret', spec.name, () => fileBody(spec))),
    ...plan.services.flatMap(({ action, spec, hold }): readonly Write[] => {
      const wait = hold === undefined ? 'false' : formatSwarmHold(hold)
      const labelled = { ...spec, labels: { ...spec.labels, [swarmHoldLabel]: wait } }
      const body = (): unknown =>
        serviceSpecJson.format(
          withFileIds(labelled, (kind, name) => ids.get(`${kind} ${name}`) ?? ''),
        )
      if (action === 'create') return [create('service', spec.name, body)]
      const send = update(`/services/${spec.name}`, body)
      return action === 'start' ? [{ verb: 'start', what: `service ${spec.name}`, send }] : []
    }),
  ]
}

function fileBody({ name, labels, data, templating }: SecretSpec): unknown {
  const Templating = templating && driverJson.format(templating)
  return { Name: name, Labels: labels, Data: encodeBase64(data), Templating }
}
