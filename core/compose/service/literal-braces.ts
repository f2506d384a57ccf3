// Keeps `{{ }}` in a service's settings from being expanded as a Go template. Nodes expand templates
// in the environment, the hostname and the mounts (core/template/expand.ts), but Docker Compose has
// no templates. Literal text is therefore sent as a template that prints the text, which nodes of
// every version can expand.
//
//   gw/{{ .GatewayID }}/up   ->   gw/{{"{{"}} .GatewayID }}/up
//
// Under Compose's rules, all braces are literal. Under Swarm's rules, a value is literal if it is
// not a valid template and does not mention .Service, .Node or .Task. A misspelled field of those
// three is therefore still an error.

import { slotSuffix } from '../../object/volume/replica-volumes.ts'
import { isExpandable } from '../../template/expand.ts'
import type { ComposeFile } from '../compose-file.ts'
import { type DocumentPath, type Finding, formatPlace } from '../place.ts'
import { isMapping } from '../reader.ts'
import type { Json } from '../stack-json.ts'

/** The fields of a mount in which nodes expand templates. */
const templated = {
  Source: true,
  Target: true,
  VolumeOptions: { Labels: true, DriverConfig: { Options: true } },
}

/** Returns a container spec in which the literal braces are escaped. */
export function withLiteralBraces(container: Json, { rules }: ComposeFile): Json {
  const escaped = (text: string): string => {
    if (!text.includes('{{')) return text
    if (rules !== 'compose' && (taskField.test(text) || isExpandable(text))) return text
    return escapeBraces(text)
  }
  const within = (value: unknown, fields: unknown): unknown => {
    if (typeof value === 'string') return fields === true ? escaped(value) : value
    if (Array.isArray(value)) return value.map((item) => within(item, fields))
    if (!isMapping(value) || fields === undefined) return value
    const entries = Object.entries(value)
    return Object.fromEntries(
      entries.map(([key, item]) => [key, within(item, isMapping(fields) ? fields[key] : fields)]),
    )
  }
  const { Env: env, Hostname: hostname, Mounts: mounts } = container
  // The name of a variable is never expanded.
  const variable = (entry: string): string => entry.replace(/(?<==).*/s, escaped)
  // The name that Skep gives to an anonymous volume is a real template.
  const mount = (each: unknown): unknown => {
    const { Type: type, Source: source } = isMapping(each) ? each : {}
    const isPerSlot = type === 'volume' && String(source).endsWith(slotSuffix)
    return within(each, { ...templated, Source: !isPerSlot })
  }
  return {
    ...container,
    ...(Array.isArray(env) ? { Env: env.map(variable) } : {}),
    ...(hostname === undefined ? {} : { Hostname: within(hostname, true) }),
    ...(Array.isArray(mounts) ? { Mounts: mounts.map(mount) } : {}),
  }
}

/** Returns a template that prints the text. */
export function escapeBraces(text: string): string {
  return text.replaceAll('{{', '{{"{{"}}')
}

const taskField = /(?<![\w.])\.(?:Service|Node|Task)\b/

/**
 * Returns a warning for each value of a file that would be a template for the task under Swarm's
 * rules, but is literal under Compose's rules.
 */
export function findLiteralTemplates(file: ComposeFile): readonly Finding[] {
  const found: Finding[] = []
  const visit = (value: unknown, place: DocumentPath): void => {
    if (typeof value === 'object' && value !== null) {
      for (const [key, item] of Object.entries(value)) visit(item, [...place, key])
    } else if (typeof value === 'string' && value.includes('{{')) {
      if (!taskField.test(value) || !isExpandable(value)) return
      const message = `${formatPlace(place)}: the template is not expanded, because Docker Compose treats {{ }} as text; use --rules swarm to expand it for each task`
      found.push({ place, message })
    }
  }
  for (const [name, { environment, hostname, volumes = [] }] of Object.entries(file.services)) {
    visit({ environment, hostname }, ['services', name])
    for (const [index, volume] of volumes.entries()) {
      visit(volume, ['services', name, 'volumes', index])
    }
  }
  visit(file.volumes, ['volumes'])
  return found
}
