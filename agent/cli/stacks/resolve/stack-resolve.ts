// Resolves the files of a stack into the request for a revision: the specs with their image digests,
// the networks, and the versions of the secrets and configs. In the cluster, only the manager's images
// can change.

import { hostname } from 'node:os'
import { present } from '../../../../core/base/assert.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { limits } from '../../../../core/base/limits.ts'
import type { JsonRecord } from '../../../../core/base/loose-json.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { restartLabels, startOrder } from '../../../../core/compose/depends-on.ts'
import { withOwnersLast } from '../../../../core/compose/service/namespaces.ts'
import { type NamedId, stackNetworks, stackService } from '../../../../core/compose/stack.ts'
import { type Json, normalizeProjectName } from '../../../../core/compose/stack-json.ts'
import { ignoredRestartText } from '../../../../core/object/dependency.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import { scopedName } from '../../../../core/object/stack-names.ts'
import type { InfoJson, ServiceJson, ServiceSpecJson } from '../../api-json.ts'
import type { CliIo } from '../../cli-io.ts'
import { type CommandContext, exitError } from '../../command.ts'
import { keyHost } from '../../daemon-host.ts'
import { registryAuth } from '../../images/registry-auth.ts'
import { writeWarning } from '../../messages.ts'
import type { DataObjectKind } from '../../secrets/secrets-and-configs.ts'
import { checkStackName, servicesByName } from '../stack-list.ts'
import { withPullPolicy } from '../up-flags.ts'
import { type LoadedFiles, loadFiles } from './compose-files.ts'
import { warnOfDoubtfulRules } from './doubtful-rules.ts'
import { withExecutableModes } from './executable-files.ts'
import { checkExternalNetworks } from './external-networks.ts'
import { warnOfKeyModes } from './file-checks.ts'
import { warnOfInvalidTargets } from './new-targets.ts'
import { findExternalObjects, findVersions, type StackFile } from './secret-versions.ts'
import { warnOfSelinuxMounts } from './selinux-mounts.ts'
import { withPlannedBinds } from './stack-binds.ts'
import { supplyImages, withoutHandledBuilds } from './stack-builds.ts'
import { checkCluster, checkStack } from './stack-check.ts'
import { checkResolveMode, pinImages } from './stack-images.ts'
import { checkPlacement } from './stack-placement.ts'
import { labelsOfRules, withLabels } from './stack-rules.ts'

export interface ResolvedStack {
  readonly loaded: LoadedFiles
  /** The stack's services before the deployment, by name. */
  readonly deployed: ReadonlyMap<string, ServiceJson>
  readonly files: readonly StackFile[]
  /** The names under which `stack build` has left images that this deployment uses or replaces. */
  readonly pendingImages: readonly string[]
  /** The external networks that the deployment must replace with cluster networks. */
  readonly localNetworks: readonly JsonRecord[]
  /** In a preview, the reason why this client's deploy key could not deploy the files. */
  readonly refusal: string | undefined
  /** Returns the body of POST /skep/stacks/{name}/plan and /deploy, with these files' IDs. */
  readonly request: (files: readonly StackFile[]) => Json
}

/** With `isPreview`, objects outside the stack may still be missing. */
export async function resolveStack(
  outer: CommandContext,
  {
    isPreview,
    isDeploying = false,
    onLoaded,
  }: {
    readonly isPreview: boolean
    readonly isDeploying?: boolean
    readonly onLoaded?: ((loaded: LoadedFiles) => void) | undefined
  },
): Promise<ResolvedStack> {
  const { io, warnings } = recordingWarnings(outer.io)
  const context = { ...outer, io }
  const { api, flags } = context
  for (const name of context.args) checkStackName(name)
  checkResolveMode(flags)
  const written = withPullPolicy(
    flags,
    await loadFiles(context, {
      isInterpolating: true,
      isForCluster: true,
      isDeploying: !isPreview,
    }),
  )
  checkStackName(written.stack)
  onLoaded?.(written)
  const read = await checkStack(io, withoutHandledBuilds(flags, written))
  await checkManager(context)
  const labels = labelsOfRules(written)
  await warnOfDoubtfulRules(context, written)
  const { loaded, contents } = await withPlannedBinds(context, written, read)
  const { stack, file, directory, leftOut, explain } = loaded
  await warnOfKeyModes(io, file, contents)
  await warnOfSelinuxMounts(context, loaded, { written: written.file, contents })
  const logins = await readCredentials(context, file)
  let localNetworks: readonly JsonRecord[] = []
  const grants = api.host === keyHost ? await import('./stack-grants.ts') : undefined
  const refusal = await grants?.grantRefusal(context, loaded, contents).catch((error: unknown) => {
    if (!isPreview || !(error instanceof CodedError)) throw error
    // A failed request says nothing about the files.
    return error.detail['status'] === undefined ? error.message : undefined
  })
  if (!isPreview) {
    if (refusal !== undefined) throw exitError(`nothing was deployed, because ${refusal}`, 1)
    localNetworks = await checkExternalNetworks(context, loaded, { isDeploying })
    await checkCluster(context, loaded)
    await checkPlacement(context, loaded, contents)
  }
  const external = {
    secret: await findExternalObjects(context, { file, kind: 'secret', isPreview }),
    config: await findExternalObjects(context, { file, kind: 'config', isPreview }),
  }
  const deployed = await servicesByName(api, stack)
  const specOf = (key: string): ServiceSpecJson | undefined =>
    deployed.get(scopedName(stack, key))?.Spec
  const files = await findVersions(context, { stack, file, contents, isPreview }).catch(
    (error: unknown) => {
      throw explain(error)
    },
  )
  if (isPreview) warnOfInvalidTargets(io, file, files)
  const question = { specOf, logins, isPreview, isDeploying }
  const { supplied, pendingImages, services: built } = await supplyImages(context, loaded, question)
  const services = await withExecutableModes(
    io,
    { ...file, services: built },
    { contents, files, specOf },
  )
  const images = await pinImages(context, { ...question, stack, file, supplied })
  const restarts = await supportedRestarts(context, loaded)
  const request = (files: readonly StackFile[]): Json => {
    const named = (kind: DataObjectKind): ReadonlyMap<string, NamedId> =>
      new Map([
        ...external[kind],
        ...files
          .filter((each) => each.kind === kind)
          .map(({ key, name, id }) => [key, { name, id }] as const),
      ])
    const around = {
      stack,
      file: { ...file, services },
      secrets: named('secret'),
      configs: named('config'),
      seccompProfile: (path: string) => contents.get(path) ?? '',
    }
    const serviceOf = (key: string): Json => {
      const hasReplicas = specOf(key)?.Mode?.Replicated !== undefined
      const spec = stackService(key, {
        ...around,
        ...present(images.pinned.get(key), 'the image'),
        hasReplicas,
      })
      return {
        Spec: withLabels(spec, { ...labels, ...restarts.get(key) }),
        RegistryAuth: supplied.has(key) ? '' : (logins.get(file.services[key]?.image ?? '') ?? ''),
      }
    }
    return {
      Services: withOwnersLast(startOrder(file).keys, file, (key) => specOf(key) === undefined).map(
        serviceOf,
      ),
      Networks: stackNetworks(stack, file).own.map(({ body }) => body),
      Files: files.map(({ kind, id, name, body }) => ({
        Kind: kind,
        ID: id,
        Name: name,
        Labels: body['Labels'],
      })),
      Prune: flags.isOn('prune'),
      Only: flags.all('only'),
      Spared: leftOut.map((key) => scopedName(stack, key)),
      Machine: hostname(),
      Directory: directory,
      NameImplied:
        context.args.length === 0 &&
        file.name === undefined &&
        stack === normalizeProjectName(directory.slice(directory.lastIndexOf('/'))),
      Warnings: [...warnings, ...images.warnings].slice(0, limits.listItemsMax),
    }
  }
  return { loaded, deployed, files, pendingImages, localNetworks, refusal, request }
}

/** Returns each service's label for `restart` in `depends_on`. An older manager would refuse it to a key. */
async function supportedRestarts(
  { api, io }: CommandContext,
  { stack, file }: LoadedFiles,
): Promise<ReadonlyMap<string, Labels>> {
  const all = Object.entries(file.services)
    .map(([key, service]) => [key, restartLabels(stack, service)] as const)
    .filter(([, labels]) => Object.keys(labels).length > 0)
  if (all.length === 0 || !(await api.isOlderThan('0.4.0'))) return new Map(all)
  for (const [key] of all) writeWarning(io, ignoredRestartText(scopedName(stack, key)))
  return new Map()
}

async function checkManager({ api }: CommandContext): Promise<void> {
  if ((await api.get<InfoJson>('/info')).Swarm?.ControlAvailable === true) return
  throw exitError(
    'this node is not a swarm manager. Use "agent init" or "agent join" to connect this node to swarm and try again',
    1,
  )
}

/** Returns an `io` that also collects its warnings, which the revision keeps. */
function recordingWarnings(io: CliIo): {
  readonly io: CliIo
  readonly warnings: readonly string[]
} {
  const warnings: string[] = []
  const onWarning = (text: string): void =>
    void warnings.push(
      text
        .replaceAll(`${io.directory}/`, '')
        .replace(/\s*\n\s*/g, ' ')
        .trim(),
    )
  return { io: { ...io, onWarning }, warnings }
}

/** Returns the X-Registry-Auth header for each image. The map is empty without --with-registry-auth. */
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
