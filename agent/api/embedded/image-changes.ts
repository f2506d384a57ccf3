// Parses the arguments of `import --change`, which are Dockerfile instructions that set an image's
// defaults. Examples:
//
//   CMD ["sh"]   ENV A=b C="d e"   EXPOSE 80 53/udp

import { CodedError } from '../../../core/base/error.ts'
import { list, parseJson, record, text } from '../../../core/base/loose-json.ts'

type Config = Readonly<Record<string, unknown>>
type Change = (config: Config, rest: string) => Config

const changes: Readonly<Record<string, Change>> = {
  CMD: (config, rest) => ({ ...config, Cmd: readCommand(rest) }),
  ENTRYPOINT: (config, rest) => ({ ...config, Entrypoint: readCommand(rest) }),
  ENV: (config, rest) => {
    const given = Object.entries(readPairs('ENV', rest)).map(([key, value]) => `${key}=${value}`)
    const before = list(config['Env']).map(text)
    const kept = before.filter((each) => !given.some((one) => nameOf(one) === nameOf(each)))
    return { ...config, Env: [...kept, ...given] }
  },
  EXPOSE: (config, rest) => addKeys(config, 'ExposedPorts', readWords(rest).map(readPort)),
  LABEL: (config, rest) => ({
    ...config,
    Labels: { ...record(config['Labels']), ...readPairs('LABEL', rest) },
  }),
  STOPSIGNAL: (config, rest) => ({ ...config, StopSignal: rest }),
  USER: (config, rest) => ({ ...config, User: rest }),
  VOLUME: (config, rest) => {
    const json = parseJson(rest)
    return addKeys(config, 'Volumes', Array.isArray(json) ? json.map(text) : readWords(rest))
  },
  WORKDIR: (config, rest) => ({ ...config, WorkingDir: rest }),
}

/**
 * Returns the image configuration that the instructions produce. Throws `bad-request` for an
 * unsupported instruction.
 */
export function applyChanges(lines: readonly string[]): Config {
  let config: Config = {}
  for (const line of lines.flatMap((each) => each.split('\n')).map((each) => each.trim())) {
    if (line === '' || line.startsWith('#')) continue
    const [word = ''] = line.split(/\s/, 1)
    const change = changes[word.toUpperCase()]
    if (change === undefined) {
      throw new CodedError(
        'bad-request',
        `${word} is not a valid change command: use one of ${Object.keys(changes).join(', ')}`,
      )
    }
    config = change(config, line.slice(word.length).trim())
  }
  return config
}

/**
 * Parses a command in Dockerfile syntax. A JSON array is the list of arguments. Any other text
 * becomes a shell command.
 */
function readCommand(rest: string): readonly string[] {
  const json = parseJson(rest)
  const isList = Array.isArray(json) && json.every((word) => typeof word === 'string')
  return isList ? json : ['/bin/sh', '-c', rest]
}

function addKeys(config: Config, name: string, keys: readonly string[]): Config {
  const added = Object.fromEntries(keys.map((key) => [key, {}]))
  return { ...config, [name]: { ...record(config[name]), ...added } }
}

function readPort(word: string): string {
  if (/^\d{1,5}(\/(tcp|udp|sctp))?$/i.test(word)) {
    return word.includes('/') ? word.toLowerCase() : `${word}/tcp`
  }
  throw new CodedError('bad-request', `EXPOSE ${word}: must be a port, such as 80 or 53/udp`)
}

/** Parses `KEY=value KEY="a value"`, or the legacy form `KEY a value`. */
function readPairs(what: string, rest: string): Readonly<Record<string, string>> {
  const first = readWords(rest)[0] ?? ''
  if (!first.includes('=')) {
    const value = rest.slice(first.length).trim()
    if (value === '') throw new CodedError('bad-request', `${what} must have two arguments`)
    return { [first]: value }
  }
  return Object.fromEntries(
    readWords(rest).map((word) => {
      const at = word.indexOf('=')
      if (at <= 0) throw new CodedError('bad-request', `${what} ${word}: must be NAME=value`)
      return [word.slice(0, at), word.slice(at + 1)]
    }),
  )
}

/** Splits text at whitespace that is neither quoted nor escaped with a backslash. */
function readWords(rest: string): readonly string[] {
  const words = rest.match(/(?:\\.|"(?:\\.|[^"\\])*"|'[^']*'|[^\s"'\\])+/g) ?? []
  return words.map((word) =>
    word.replaceAll(/\\(.)|"((?:\\.|[^"\\])*)"|'([^']*)'/g, (_all, plain, double, single) =>
      plain !== undefined
        ? plain
        : double !== undefined
          ? double.replaceAll(/\\(.)/g, '$1')
          : single,
    ),
  )
}

function nameOf(variable: string): string {
  return variable.split('=', 1)[0] ?? ''
}
