// Expands the log option `tag`, a Go template that identifies a container's lines on a log server.

import { hostname } from 'node:os'
import { CodedError, reasonOf } from '../../../../core/base/error.ts'
import { limitWork } from '../../../../core/template/expand.ts'
import type { TemplateFunction } from '../../../../core/template/functions.ts'
import { makeStruct, plainValue } from '../../../../core/template/go-print.ts'
import { compileTemplate, runTemplate } from '../../../../core/template/template.ts'
import type { ResolvedConfig } from '../container.ts'

export type TaggedContainer = Pick<
  ResolvedConfig,
  'id' | 'name' | 'image' | 'labels' | 'env' | 'entrypoint' | 'command'
>

export const shortIdLength = 12

const functions: Readonly<Record<string, TemplateFunction>> = {
  json: (value) => JSON.stringify(plainValue(value)),
  split: (text, separator) => String(text).split(String(separator)),
  join: (list, separator) => (Array.isArray(list) ? list : []).join(String(separator)),
  lower: (text) => String(text).toLowerCase(),
  upper: (text) => String(text).toUpperCase(),
  truncate: (text, length) => String(text).slice(0, Number(length)),
}

/**
 * Returns a function that expands the tag for a container, given its selected labels and
 * environment variables. Both this function and the returned one throw `invalid-argument`.
 */
export function parseTag(
  options: Readonly<Record<string, string>>,
): (container: TaggedContainer, attributes: Readonly<Record<string, string>>) => string {
  const text = options['tag'] || '{{.ID}}'
  const checked = <T>(work: () => T): T => {
    try {
      return work()
    } catch (error) {
      throw new CodedError('invalid-argument', `invalid log-opt tag=${text}: ${reasonOf(error)}`)
    }
  }
  const template = checked(() =>
    compileTemplate(text, { name: 'log-tag', functions: Object.keys(functions) }),
  )
  return (container, attributes) => {
    const fields = { ...fieldsOf(container), Config: options }
    const info = makeStruct('*logger.Info', fields, { ExtraAttributes: () => attributes })
    return checked(() => runTemplate(template, info, { functions, onWork: limitWork() }))
  }
}

function fieldsOf(container: TaggedContainer): Readonly<Record<string, unknown>> {
  const { id, name, image, labels, env, entrypoint, command } = container
  const [program = '', ...args] = [...entrypoint, ...command]
  return {
    ID: id.slice(0, shortIdLength),
    FullID: id,
    Name: name,
    ImageID: image.id.replace(/^sha256:/, '').slice(0, shortIdLength),
    ImageFullID: image.id,
    ImageName: image.reference,
    // A service's lines have the same tag on nodes with and without Docker.
    DaemonName: 'docker',
    Hostname: hostname(),
    Command: [program, ...args].join(' '),
    ContainerID: id,
    ContainerName: `/${name}`,
    ContainerEntrypoint: program,
    ContainerArgs: args,
    ContainerImageID: image.id,
    ContainerImageName: image.reference,
    ContainerEnv: env,
    ContainerLabels: labels,
  }
}
