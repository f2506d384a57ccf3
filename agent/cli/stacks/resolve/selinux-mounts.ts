// Warns of bind mounts with the SELinux option z or Z, which a service spec cannot express. The option
// matters only where Docker confines containers with SELinux. The built-in runtime's domain may use
// files with any label (agent/containers/runtime/security/selinux-policy.ts), and Docker labels named
// volumes itself.

import type { ComposeFile, ComposeService } from '../../../../core/compose/compose-file.ts'
import { isDockerSocket, isWithin } from '../../../../core/object/volume/task-storage.ts'
import { formatNames } from '../../../../core/status/wording.ts'
import { formatShellWords } from '../../../base/shell.ts'
import type { CommandContext } from '../../command.ts'
import { writeWarning } from '../../messages.ts'
import type { LoadedFiles } from './compose-files.ts'
import type { Contents } from './secret-versions.ts'
import { findNodes, trialServices } from './stack-binds.ts'

/** `written` has the mounts of the Compose files, and `loaded` has those that remain after the plan. */
export async function warnOfSelinuxMounts(
  context: CommandContext,
  loaded: LoadedFiles,
  { written, contents }: { readonly written: ComposeFile; readonly contents: Contents },
): Promise<void> {
  const affected = Object.entries(loaded.file.services)
    .map(([key, service]) => ({ key, sources: unlabeledSources(written.services[key], service) }))
    .filter(({ sources }) => sources.length > 0)
  if (affected.length === 0) return
  const { nodes } = await findNodes(context, trialServices(loaded, contents), {
    paths: [],
    lans: [],
  })
  for (const { key, sources } of affected) {
    const names = nodes
      .filter(({ mayNeedLabels, allowed }) => mayNeedLabels === true && allowed.has(key))
      .map(({ name }) => name)
    if (names.length === 0) continue
    const command = formatShellWords(['chcon', '-R', '-t', 'container_file_t', ...sources])
    writeWarning(
      context.io,
      `The mount options z and Z are ignored, so SELinux may deny service ${key} access to its bind mounts on ${formatNames(names)}. To label the files, run this command for each: agent node exec NODE ${command}`,
    )
  }
}

function unlabeledSources(
  written: ComposeService | undefined,
  { volumes = [], privileged, security_opt: options = [] }: ComposeService,
): readonly string[] {
  if (privileged === true || options.some((option) => /^label[:=]disable$/.test(option))) return []
  // The plan can replace one mount with several below its target.
  const isAsked = (target: string): boolean =>
    (written?.volumes ?? [])
      .filter((mount) => isWithin(target, mount.target ?? ''))
      .toSorted((one, other) => (one.target ?? '').length - (other.target ?? '').length)
      .at(-1)?.bind?.selinux !== undefined
  const sources = volumes
    .filter(({ type, target = '' }) => type === 'bind' && isAsked(target))
    .map(({ source = '' }) => source)
  return [...new Set(sources)].filter((source) => !isDockerSocket(source))
}
