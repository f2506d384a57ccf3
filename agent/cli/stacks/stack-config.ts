// Implements `stack config`, which checks the Compose files and prints them as one file.

import { defined } from '../../../core/base/defined.ts'
import type { ComposeFile, ServiceVolume } from '../../../core/compose/compose-file.ts'
import { versionNewest } from '../../../core/compose/format.ts'
import { escapeVariables } from '../../../core/compose/interpolate.ts'
import { rulesKey } from '../../../core/compose/rules.ts'
import { chooseRules } from '../../../core/compose/rules-choice.ts'
import type { CommandContext } from '../command.ts'
import { withoutMessages, writeWarning } from '../messages.ts'
import { type LoadedFiles, loadFiles } from './resolve/compose-files.ts'
import { checkFragment, checkOwnConflicts, checkStack } from './resolve/stack-check.ts'
import { formatYaml } from './resolve/yaml.ts'
import { checkStackName } from './stack-list.ts'

/** Runs `stack config`. */
export async function showConfig(context: CommandContext): Promise<undefined> {
  const { args, flags } = context
  const isQuiet = flags.isOn('quiet')
  const io = isQuiet ? withoutMessages(context.io) : context.io
  for (const name of args) checkStackName(name)
  const isInterpolating = !flags.isOn('skip-interpolation')
  const loaded = await loadFiles(
    { ...context, io },
    { isInterpolating, isForCluster: args.length > 0 },
  )
  // A named file is usually deployed under a name that this command was not given. The shortest name
  // stands in for that name, so that the length of the directory's name causes no errors.
  const isNamed = args.length > 0 || loaded.isDiscovered
  const stack = (isNamed ? loaded.stack : loaded.file.name) || 's'
  const isChecked = isInterpolating && !flags.isOn('no-consistency')
  if (isChecked && isQuiet) {
    await checkStack(io, { ...loaded, stack })
    await checkOwnConflicts({ ...loaded, stack })
  } else if (isChecked) await checkFragment(io, { ...loaded, stack })
  if (isQuiet) return undefined
  if (loaded.deployed.failure !== undefined) {
    const cause = loaded.deployed.failure.message
    writeWarning(io, `Stack ${stack} may already be deployed with other rules: ${cause}`)
  }
  // With --compose-file, `$` is escaped only on request, because scripts written for Docker expect
  // unescaped output. Such scripts either read values from the output or replace each `$` with `$$`
  // themselves. --file comes from Compose, which always escapes.
  const isLikeCompose = loaded.isDiscovered || flags.isSet('file')
  const isAsked = flags.isSet('escape-dollars') ? flags.isOn('escape-dollars') : isLikeCompose
  const file = printedFile(loaded)
  io.stdout.writeVerbatim(formatYaml(isAsked && isInterpolating ? escapeVariables(file) : file))
  return undefined
}

/**
 * Returns a document that gets the same rules when it is deployed. A stack file that needs no key for
 * this is printed as Docker prints it.
 */
function printedFile({ written: file, isDiscovered, stack }: LoadedFiles): object {
  const { rules, edition: _edition, whole: _whole, version, name, ...rest } = file
  const data = {
    version,
    ...defined({ name: isDiscovered && stack !== '' ? stack : name }),
    ...rest,
  }
  const evident = chooseRules([{ path: '', data }], { isDiscovered: false }).rules
  if (rules === 'swarm' && evident === 'swarm' && !(rulesKey in file))
    return { ...data, services: withoutSelinuxOptions(file.services) }
  // Docker accepts extension keys only from version 3.4.
  const extensible = /^3\.[0-3]$/.test(version) ? versionNewest : version
  return { ...data, version: extensible, [rulesKey]: rules }
}

/** Docker's model of a stack has no place for the mount options z and Z. */
function withoutSelinuxOptions(services: ComposeFile['services']): ComposeFile['services'] {
  const plain = ({ bind: { selinux: _, ...bind } = {}, ...rest }: ServiceVolume): ServiceVolume =>
    Object.keys(bind).length === 0 ? rest : { ...rest, bind }
  const entries = Object.entries(services).map(([key, service]) => {
    const volumes = service.volumes?.map((each) => (each.bind?.selinux ? plain(each) : each))
    return [key, { ...service, ...defined({ volumes }) }] as const
  })
  return Object.fromEntries(entries)
}
