// Implements `stack run`, which runs a one-off command with a service of the project's files. Like
// Compose, it first creates or starts what the service needs. It changes no running service, and
// stores no revision.

import { list, record, text } from '../../../core/base/loose-json.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { networkOwnerOf } from '../../../core/object/host-access.ts'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import { isNodeSecretName } from '../../../core/object/node-secrets.ts'
import { versionLabel } from '../../../core/object/secret.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { scopedName } from '../../../core/object/stack-names.ts'
import { newFileId, type RevisionService } from '../../../core/object/stack-revision.ts'
import { replicaPaths, withImpliedMounts } from '../../../core/object/volume/replica-volumes.ts'
import { formatNetworkSpec } from '../../../core/spec/network-json.ts'
import { startGroups, withDependencies } from '../../../core/stack/order.ts'
import { parseDeployRequest } from '../../../core/stack/plan-json.ts'
import type { NetworkJson, ServiceJson } from '../api-json.ts'
import { attempt, type CommandContext, exitError, unlessFailing } from '../command.ts'
import { flagValues } from '../flags/flags.ts'
import { withoutMessages, writeLine } from '../messages.ts'
import { createService, type RunSource, runOneOff } from '../services/service-run.ts'
import { findProject, type Project } from './find-project.ts'
import { checkOrigin } from './project-names.ts'
import { copyToNodes } from './resolve/copied-files.ts'
import { type StackFile, withUploads } from './resolve/secret-versions.ts'
import { type ResolvedStack, resolveStack } from './resolve/stack-resolve.ts'
import { startMembers } from './stack-lifecycle.ts'
import { readMembers } from './stack-members.ts'
import { fetchPlan, refusalOf } from './stack-plan.ts'

export async function runInStack(context: CommandContext): Promise<number> {
  const { api, io } = context
  // Standard output belongs to the command.
  const preparing = { ...context, io: { ...io, stdout: io.stderr } }
  const uploads: StackFile[] = []
  try {
    return await runOneOff(context, { isTerminalDefault: true }, () => prepare(preparing, uploads))
  } finally {
    // The cluster refuses to remove the secrets and configs that a service still uses.
    for (const { kind, id } of uploads) await unlessFailing(api.delete(`/${kind}s/${id}`))
  }
}

/** Adds each secret and config that it uploads to `uploads`. */
async function prepare(context: CommandContext, uploads: StackFile[]): Promise<RunSource> {
  const { api, args, flags, io } = context
  const resolved = await resolveProject(context)
  const { stack } = resolved.loaded
  const members = await readMembers(api, stack)
  const isMissing = ({ spec }: RevisionService): boolean => !resolved.deployed.has(spec.name)
  const select = (files: readonly StackFile[]) => {
    const { services, networks } = parseDeployRequest(
      resolved.request(files),
      stack,
      () => undefined,
    )
    const own = findService(resolved, services, args[0] ?? '')
    const owner = services.filter(({ spec }) => spec.name === networkOwnerOf(own.spec.labels))
    const needed = flags.isOn('no-deps') ? [own, ...owner] : withDependencies([own], services)
    const others = needed.filter((each) => each !== own)
    return { own, others, created: [own, ...others.filter(isMissing)], networks }
  }
  const draft = select(resolved.files.map((file) => ({ ...file, id: file.id || newFileId })))
  const specs = draft.created.map(({ spec }) => spec)
  await checkPlan(context, resolved, specs)
  await copyToNodes(context, resolved.loaded)
  const used = resolved.files.filter((file) => specs.some((spec) => isMounted(spec, file)))
  return withUploads(context, { files: used, isStaged: true }, async (uploaded) => {
    uploads.push(...uploaded.filter((_, at) => used[at]?.id === ''))
    const { own, others, networks } = select(
      resolved.files.map(
        (file) => uploaded[used.indexOf(file)] ?? { ...file, id: file.id || newFileId },
      ),
    )
    const existing = await api.get<readonly NetworkJson[]>('/networks')
    for (const network of networks) {
      const { name } = network
      const isUsed = specs.some(({ task }) => task.networks.some(({ target }) => target === name))
      if (!isUsed || existing.some(({ Name }) => Name === name)) continue
      writeLine(io.stdout, `Creating network ${name}`)
      await attempt(`failed to create network ${name}`, () =>
        api.post('/networks/create', { body: formatNetworkSpec(network) }),
      )
    }
    for (const { spec, registryAuth: auth = '' } of startGroups(others).flat()) {
      const member = members.find((each) => each.spec.name === spec.name)
      if (member !== undefined) await startMembers(context, [member])
      else {
        writeLine(io.stdout, `Creating service ${spec.name}`)
        await attempt(`failed to create service ${spec.name}`, () =>
          createService(api, { spec, auth }),
        )
      }
    }
    const deployed = members.find(({ spec }) => spec.name === own.spec.name)
    const paths = deployed === undefined ? [] : replicaPaths(own.spec.name, deployed.spec.task)
    return {
      spec: withImpliedMounts(own.spec, paths),
      serviceId: deployed?.service.ID ?? '',
      hasDependencies: !flags.isOn('no-deps'),
    }
  })
}

/** The flags of this command that also belong to a deployment. */
const deployFlags = ['compose-file', 'env-file', 'profile', 'build', 'with-registry-auth']

async function resolveProject(context: CommandContext): Promise<ResolvedStack> {
  const { api, flags, io, path } = context
  const [key = ''] = context.args
  const args = flags.isSet('project-name') ? [flags.text('project-name')] : []
  const given = new Map(
    deployFlags.filter((name) => flags.isSet(name)).map((name) => [name, flags.all(name)]),
  )
  const project = await findProject({ ...context, args, io: withoutMessages(io) })
  if (args.length === 0) {
    const services = await api.get<readonly ServiceJson[]>('/services')
    const example = `${path} -p ${shellWord(project.stack)} ${shellWord(key)}`
    await checkOrigin(context, project, { isChange: true, services, example })
  }
  const profiles = profilesOf(project, key)
  if (profiles.length > 0) {
    const enabled = given.get('profile') ?? (io.env['COMPOSE_PROFILES'] ?? '').split(',')
    given.set('profile', [...enabled, ...profiles])
  }
  // An unchanged tag keeps the digest of the deployed service, so the command runs the same code.
  given.set('resolve-image', ['changed'])
  return resolveStack(
    { ...context, args, flags: flagValues(flags.given(), given) },
    { isPreview: false },
  )
}

function profilesOf({ sources }: Project, key: string): readonly string[] {
  return [...sources.values()].flatMap(({ data }) =>
    list(record(record(record(data)['services'])[key])['profiles']).map(text),
  )
}

function findService(
  { loaded: { stack, file, leftOut } }: ResolvedStack,
  services: readonly RevisionService[],
  key: string,
): RevisionService {
  const found = services.find(({ spec }) => spec.name === scopedName(stack, key))
  if (found !== undefined) return found
  if (leftOut.includes(key))
    throw exitError(`service ${key} is in a profile that is not enabled: add --profile NAME`, 1)
  const keys = [...Object.keys(file.services), ...leftOut].toSorted()
  throw exitError(`the project has no service ${key}; its services are ${keys.join(', ')}`, 1)
}

/** Throws if a deployment would refuse the whole stack, or one of the services because of its data. */
async function checkPlan(
  context: CommandContext,
  resolved: ResolvedStack,
  specs: readonly ServiceSpec[],
): Promise<void> {
  const { plan } = await fetchPlan(context, resolved)
  const Refusals = plan.Refusals.filter(
    ({ Service, Place }) =>
      Service === '' || (Place[0] === 'volumes' && specs.some(({ name }) => name === Service)),
  )
  if (Refusals.length > 0) throw refusalOf(resolved.loaded, { ...plan, Refusals })
}

function isMounted(
  { labels, task: { container } }: ServiceSpec,
  { kind, name, body }: StackFile,
): boolean {
  const family = text(record(body['Labels'])[versionLabel]) || name
  const prefix = `${labels[namespaceLabel]}_`
  return kind === 'secret'
    ? (container.secrets ?? []).some(({ secretName }) => secretName === name) ||
        isNodeSecretName({ ...container.labels, ...labels }, family, prefix)
    : (container.configs ?? []).some(({ configName }) => configName === name)
}
