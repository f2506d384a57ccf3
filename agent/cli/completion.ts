// Implements shell completion. `agent completion bash` prints a script that runs `agent __complete
// -- WORDS...` whenever the user presses Tab. `agent __complete` prints one line for each
// candidate, consisting of the candidate, a tab and a description. If the shell should complete a
// file name, the command prints ":files" instead.
//
// Completion needs no table of its own. Argument types come from usage lines ("SERVICE"), flag
// values come from help texts ("worker", "manager"), labels come from the table of labels, and object
// names come from the API.

import { CodedError } from '../../core/base/error.ts'
import { type LabelPlace, labelsAt } from '../../core/spec/label-table.ts'
import { ApiClient, formatFilters } from './api.ts'
import type {
  NetworkJson,
  NodeJson,
  ObjectJson,
  ServiceJson,
  TaskJson,
  VolumeJson,
} from './api-json.ts'
import type { CliIo } from './cli-io.ts'
import { type AnyCommand, type CliCommand, type CommandContext, exitError } from './command.ts'
import { chooseHost } from './daemon-host.ts'
import type { Flag } from './flags/flags.ts'
import type { HostListJson } from './hosts/host-api.ts'
import { writeLines } from './messages.ts'
import { compareNatural } from './output/natural-order.ts'
import { styled } from './output/terminal-text.ts'
import { servicesByStack } from './stacks/stack-list.ts'

const scripts: Readonly<Record<string, string>> = {
  bash: `# Add to ~/.bashrc:  source <(agent completion bash)
_agent() {
  local IFS=$'\\n' tab=$'\\t' lines
  lines=($(agent __complete -- "\${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
  if [[ \${lines[0]} == :files ]]; then
    compopt -o default
    COMPREPLY=()
  else
    COMPREPLY=("\${lines[@]%%$tab*}")
    [[ \${#COMPREPLY[@]} -eq 1 && \${COMPREPLY[0]} == *= ]] && compopt -o nospace
  fi
}
complete -F _agent agent
`,
  zsh: `#compdef agent
# Add to ~/.zshrc, behind compinit:  source <(agent completion zsh)
_agent() {
  local line tab=$'\\t'
  local -a lines candidates ending
  lines=("\${(@f)$(agent __complete -- "\${(@)words[2,CURRENT]}" 2>/dev/null)}")
  if [[ $lines[1] == :files ]]; then
    compset -P '--*='
    _files
    return
  fi
  for line in $lines; do
    candidates+=("\${\${line%%$tab*}//:/\\\\:}\${\${(M)line%%$tab*}/$tab/:}")
  done
  [[ $candidates[1] == *= ]] && ending=(-S '')
  _describe agent candidates "\${ending[@]}"
}
compdef _agent agent
`,
  fish: `# Save as ~/.config/fish/completions/agent.fish
function __agent_complete
    set -l words (commandline -opc) "$(commandline -ct)"
    set -l lines (agent __complete -- $words[2..] 2>/dev/null)
    if test "$lines[1]" = :files
        set -l flag (string match -r -- '^--[^=]*=' $words[-1])
        string replace -r -- '^' "$flag" (__fish_complete_path (string replace -- "$flag" '' $words[-1]))
    else
        printf '%s\\n' $lines
    end
end
complete -c agent -f -a '(__agent_complete)'
`,
}

/** Implements `agent completion SHELL`. */
export async function showCompletionScript({ args, io }: CommandContext): Promise<undefined> {
  const [shell = ''] = args
  const script = Object.hasOwn(scripts, shell) ? scripts[shell] : undefined
  if (script === undefined) {
    throw exitError(`completion is not available for ${shell}: use bash, zsh or fish`, 1)
  }
  io.stdout.write(script)
  return undefined
}

/** The command line to complete, and the commands and flags that are available. */
export interface CompletionRequest {
  /** All words after "agent". The last word is the one to complete, and may be empty. */
  readonly words: readonly string[]
  readonly commands: readonly AnyCommand[]
  readonly globalFlags: readonly Flag[]
}

interface Candidate {
  readonly value: string
  readonly description?: string
}

const files: readonly Candidate[] = [{ value: ':files' }]

/**
 * Prints the completion candidates for the last word. Nothing is printed after a failure, for
 * example if the agent is unreachable.
 */
export async function completeWords(io: CliIo, request: CompletionRequest): Promise<void> {
  const cursor = await readCursor(request)
  const names = async (kind: string): Promise<readonly Candidate[]> => {
    const api = new ApiClient(...chooseHost(cursor.host, io.env, io))
    try {
      return ((await lists[kind]?.(api)) ?? []).map((value) => ({ value }))
    } finally {
      api.close()
    }
  }
  try {
    for (const { value, description } of await candidatesOf(cursor, names)) {
      const isFiles = value === ':files'
      if (!value.startsWith(cursor.start) && !isFiles) continue
      const word = isFiles ? value : `${cursor.prefix}${value}`
      writeLines(io.stdout, [description === undefined ? word : styled`${word}\t${description}`])
    }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
  }
}

/** The position of the cursor within the syntax of the command line. */
interface CursorPosition {
  /** The part of the last word that the user has typed so far. */
  readonly start: string
  /**
   * The `--name=` part that precedes `start` in the same word. The prefix is empty in bash, because
   * bash passes `--name` and `=` as separate words.
   */
  readonly prefix: string
  /**
   * The subcommands that are valid at the cursor. The list is empty once the line names a complete
   * command.
   */
  readonly commands: readonly AnyCommand[]
  /** The name of the command's group, such as `service`. */
  readonly group: string | undefined
  readonly command: CliCommand | undefined
  readonly flags: readonly Flag[]
  /** The flag whose value is being completed. */
  readonly flag: Flag | undefined
  readonly args: readonly string[]
  readonly host: string | undefined
}

async function readCursor({
  words,
  commands: all,
  globalFlags,
}: CompletionRequest): Promise<CursorPosition> {
  let commands = all
  let group: string | undefined
  let command: CliCommand | undefined
  let flags = globalFlags
  let flag: Flag | undefined
  let host: string | undefined
  const args: string[] = []
  for (const word of words.slice(0, -1)) {
    // bash splits "--name=value" into three words.
    if (word === '=') continue
    if (flag !== undefined) {
      if (flag.name === 'host') host = word
      flag = undefined
    } else if (word.startsWith('-')) flag = valueFlag(flags, word)
    else if (command !== undefined) args.push(word)
    else {
      const found = commands.find(
        (one) => one.name === word || (one.type === 'command' && one.aliases?.includes(word)),
      )
      commands = found?.type === 'group' ? await found.loadCommands() : []
      if (found?.type === 'group') group = found.name
      if (found?.type === 'command') {
        command = found
        flags = [...found.flags, ...globalFlags]
      }
    }
  }
  const last = words.at(-1) ?? ''
  const [prefix = '', name = ''] = /^(--[\w-]+)=/.exec(last) ?? []
  flag ??= valueFlag(flags, name)
  const start = last === '=' ? '' : last.slice(prefix.length)
  return { start, prefix, commands, group, command, flags, flag, args, host }
}

/** Returns the flag that a word names, if that flag takes a value. */
function valueFlag(flags: readonly Flag[], word: string): Flag | undefined {
  const flag = flags.find((one) =>
    [`--${one.name}`, `--${one.alias ?? one.name}`, `-${one.short}`].includes(word),
  )
  return flag === undefined || flag.kind === 'bool' ? undefined : flag
}

type Names = (kind: string) => Promise<readonly Candidate[]>

async function candidatesOf(cursor: CursorPosition, names: Names): Promise<readonly Candidate[]> {
  const { command, flag, flags, start } = cursor
  if (flag !== undefined) return labelNames(cursor.group, flag) ?? flagValues(flag, names)
  if (start.startsWith('-')) {
    return flags.map(({ name, help }) => ({
      value: `--${name}`,
      description: help.split('\n')[0] ?? '',
    }))
  }
  if (command !== undefined) return argumentsOf(cursor, command, names)
  return cursor.commands
    .filter((one) => one.type === 'group' || one.isHidden !== true)
    .map(({ name, short }) => ({ value: name, description: short }))
}

/** The places that have the name of the group of commands whose --label sets their labels. */
const labelPlaces: readonly LabelPlace[] = ['service', 'secret', 'config']

/** Returns the labels that take effect where the flag puts them, if the flag takes a label. */
function labelNames(group: string | undefined, { name }: Flag): readonly Candidate[] | undefined {
  if (!/^(container-)?label(-add|-rm)?$/.test(name)) return undefined
  const place = name.startsWith('container')
    ? 'container'
    : labelPlaces.find((each) => each === group)
  return (place === undefined ? [] : labelsAt(place)).map((label) => ({
    value: name.endsWith('-rm') ? label : `${label}=`,
  }))
}

/**
 * Returns the candidates for a flag's value. Fixed choices are read from the help text, as in `Role
 * of the node ("worker", "manager")`.
 */
function flagValues(
  flag: Flag,
  names: Names,
): Promise<readonly Candidate[]> | readonly Candidate[] {
  const choices = /\(("[\w-]+"(?:, ?"[\w-]+")+)/.exec(flag.help)?.[1]?.match(/[\w-]+/g)
  if (choices != null) return choices.map((value) => ({ value }))
  const object = /^(network|secret|config|node)(-add|-rm)?$/.exec(flag.name)?.[1]
  if (object !== undefined) return names(object.toUpperCase())
  return /file|cert|key|path|dir|^input$|^save$/.test(flag.name) ? files : []
}

/**
 * Returns the completion candidates for an argument. The argument's type is read from the usage
 * line, as in `[OPTIONS] SERVICE [SERVICE...]`.
 */
async function argumentsOf(
  { args, group }: CursorPosition,
  command: CliCommand,
  names: Names,
): Promise<readonly Candidate[]> {
  const forms = command.usage.split(' ').filter((word) => word !== '' && word !== '[OPTIONS]')
  const form = forms[args.length] ?? (forms.at(-1)?.includes('...') === true ? forms.at(-1) : '')
  const found: Candidate[] = []
  for (const word of (form ?? '').replace(/[[\]().]/g, '').split('|')) {
    const [placeholder = '', rest] = word.split('=')
    const kind = placeholder === 'NAME' ? `${group?.toUpperCase()}_NAME` : placeholder
    if (kind === 'file') return files
    if (kind === '' || kind === '-') continue
    // Existing object names are not offered for a `create` command, because that command needs a
    // new name.
    if (lists[kind] === undefined) {
      if (/^[a-z-]+$/.test(kind)) found.push({ value: kind })
    } else if (command.name !== 'create' && command.name !== 'add') {
      const all = await names(kind)
      found.push(...all.map(({ value }) => ({ value: rest === undefined ? value : `${value}=` })))
    }
  }
  return found.filter(({ value }) => !args.includes(value))
}

/** The time limit for API requests. It is short because the shell is blocked during completion. */
const waitMsMax = 1500

async function namesAt<T>(
  api: ApiClient,
  path: string,
  nameOf: (item: T) => string | undefined,
): Promise<readonly string[]> {
  const items = await api.get<readonly T[]>(path, { signal: AbortSignal.timeout(waitMsMax) })
  return named(items.map(nameOf))
}

function named(names: readonly (string | undefined)[]): readonly string[] {
  return [...new Set(names)].filter((name) => name !== undefined && name !== '') as string[]
}

/** Maps each placeholder in a usage line to a function that lists the matching object names. */
const lists: Readonly<Record<string, (api: ApiClient) => Promise<readonly string[]>>> = {
  SERVICE: (api) => namesAt<ServiceJson>(api, '/services', (one) => one.Spec?.Name),
  NODE: (api) => namesAt<NodeJson>(api, '/nodes', (one) => one.Description?.Hostname),
  SECRET: (api) => namesAt<ObjectJson>(api, '/secrets', (one) => one.Spec?.Name),
  CONFIG: (api) => namesAt<ObjectJson>(api, '/configs', (one) => one.Spec?.Name),
  CONTAINER: (api) =>
    namesAt<{ readonly Names?: readonly string[] }>(api, '/containers/json?all=1', (one) =>
      one.Names?.[0]?.slice(1),
    ),
  IMAGE: (api) =>
    namesAt<{ readonly RepoTags?: readonly string[] | null }>(
      api,
      '/images/json',
      (one) => one.RepoTags?.[0],
    ),
  KEY_NAME: (api) => namesAt<{ readonly Name: string }>(api, '/skep/keys', (one) => one.Name),
  TOKEN_NAME: (api) => namesAt<{ readonly Name: string }>(api, '/skep/tokens', (one) => one.Name),
  ADDRESS: (api) =>
    namesAt<{ readonly Address: string }>(api, '/skep/addresses', (one) => one.Address),
  NETWORK: (api) => namesAt<NetworkJson>(api, '/networks', (one) => one.Name),
  // This key stands for the placeholder SERVICE.SLOT in a usage line. It has no dot, because
  // `argumentsOf` removes dots before the lookup.
  SERVICESLOT: async (api) => {
    const signal = AbortSignal.timeout(waitMsMax)
    const filters = formatFilters({ 'desired-state': ['running'] })
    const services = await api.get<readonly ServiceJson[]>('/services', { signal })
    const tasks = await api.get<readonly TaskJson[]>('/tasks', { signal, query: { filters } })
    const names = new Map(services.map(({ ID, Spec }) => [ID, Spec?.Name]))
    return named(
      tasks.map(({ ServiceID = '', Slot, NodeID }) => {
        const name = names.get(ServiceID)
        return name === undefined ? name : `${name}.${Slot || NodeID}`
      }),
    ).toSorted(compareNatural)
  },
  VOLUME: async (api) => {
    const signal = AbortSignal.timeout(waitMsMax)
    const { Volumes = [] } = await api.get<{ readonly Volumes?: readonly VolumeJson[] }>(
      '/skep/volumes',
      { signal },
    )
    return named(Volumes.map(({ Name }) => Name))
  },
  HOSTNAME: async (api) => {
    const signal = AbortSignal.timeout(waitMsMax)
    const { Hosts } = await api.get<HostListJson>('/skep/hosts', { signal })
    return Hosts.map(({ DisplayName }) => DisplayName)
  },
  STACK: async (api) => [...(await servicesByStack(api)).keys()],
}
