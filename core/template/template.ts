// Executes a parsed Go template. A missing struct field is an error, whereas a missing map key is
// allowed by default (see go-print.ts). The caller can add functions to Go's built-in functions.

import { CodedError } from '../base/error.ts'
import { baseFunctions, isTrue, lazyFunctions, type TemplateFunction } from './functions.ts'
import { formatGo, isMap, isNil, isStruct, typeName } from './go-print.ts'
import {
  type Operand,
  type ParseOptions,
  type Pipe,
  type PipeCommand,
  parseTemplate,
  type Template,
  type TemplateNode,
  templateError,
} from './template-parse.ts'

/** The options for executing a template. */
export interface RunOptions {
  /** Additional functions. They replace built-in functions of the same name. */
  readonly functions?: Readonly<Record<string, TemplateFunction>>
  /** Whether a missing map key is an error. Otherwise it prints as `<no value>`. */
  readonly isStrict?: boolean
  /** Receives the work of each step, in characters, and may throw to end an untrusted template. */
  readonly onWork?: (characters: number) => void
}

/**
 * Parses a template. `functions` names the functions that are allowed in addition to Go's built-in
 * functions.
 */
export function compileTemplate(text: string, options: ParseOptions = {}): Template {
  return parseTemplate(text, {
    ...options,
    functions: [...Object.keys(baseFunctions), ...lazyFunctions, ...(options.functions ?? [])],
  })
}

/** Renders a template with the given data. Throws `invalid-argument` with Go's error message. */
export function runTemplate(template: Template, data: unknown, options: RunOptions = {}): string {
  const run: Run = {
    template,
    options,
    functions: { ...baseFunctions, ...options.functions },
    output: [],
    steps: 0,
    calls: [],
    variables: [['$', data]],
  }
  runNodes(run, template.nodes, data)
  return run.output.join('')
}

interface Run {
  readonly template: Template
  readonly options: RunOptions
  readonly functions: Readonly<Record<string, TemplateFunction>>
  readonly output: string[]
  /** The number of syntax tree nodes and `range` iterations that have been executed so far. */
  steps: number
  /** The names of the templates that are currently being executed, with the innermost last. */
  readonly calls: string[]
  variables: [name: string, value: unknown][]
}

type Signal = 'break' | 'continue' | undefined

function runNodes(run: Run, nodes: readonly TemplateNode[], dot: unknown): Signal {
  for (const node of nodes) {
    const signal = runNode(run, node, dot)
    if (signal !== undefined) return signal
  }
  return undefined
}

/**
 * The maximum number of execution steps for a template. It is far more than any list command needs,
 * but it stops a runaway template before memory is exhausted.
 */
const stepsMax = 1_000_000
/**
 * The maximum depth of template calls. Go allows 100,000, which would overflow the JavaScript
 * stack.
 */
const callsMax = 500

/** One step takes about as long as processing this many characters. */
export const stepCharacters = 64

/** Reports the size of a value to `onWork`, and returns the value. */
function counted(run: Run, value: unknown): unknown {
  run.options.onWork?.(stepCharacters + (value === undefined ? 0 : formatGo(value).length))
  return value
}

function countStep(run: Run): void {
  run.options.onWork?.(stepCharacters)
  run.steps++
  if (run.steps <= stepsMax) return
  throw failed(run, undefined, `the template takes more than ${stepsMax} steps`)
}

function runNode(run: Run, node: TemplateNode, dot: unknown): Signal {
  countStep(run)
  switch (node.type) {
    case 'text':
      counted(run, node.text)
      run.output.push(node.text)
      return undefined
    case 'break':
    case 'continue':
      return node.type
    case 'template':
      runDefined(run, node, dot)
      return undefined
    case 'action': {
      const value = evaluatePipe(run, node.pipe, dot)
      if (node.pipe.names.length === 0) {
        run.output.push(value === undefined ? '<no value>' : formatGo(value))
      }
      return undefined
    }
    default: {
      const depth = run.variables.length
      const signal = node.type === 'range' ? runRange(run, node, dot) : runBranch(run, node, dot)
      run.variables = run.variables.slice(0, depth)
      return signal
    }
  }
}

/** Executes a named template in a new variable scope. */
function runDefined(
  run: Run,
  node: Extract<TemplateNode, { readonly type: 'template' }>,
  dot: unknown,
): void {
  const nodes = run.template.defined.get(node.name)
  if (nodes === undefined) {
    throw failed(run, node, `template ${JSON.stringify(node.name)} not defined`)
  }
  if (run.calls.length >= callsMax) {
    throw failed(run, node, `exceeded maximum template depth (${callsMax})`)
  }
  const data = node.pipe === undefined ? undefined : evaluatePipe(run, node.pipe, dot)
  const { variables } = run
  run.variables = [['$', data]]
  run.calls.push(node.name)
  runNodes(run, nodes, data)
  run.calls.pop()
  run.variables = variables
}

type Branch = Extract<TemplateNode, { type: 'if' | 'with' | 'range' }>

function runBranch(run: Run, node: Branch, dot: unknown): Signal {
  const value = evaluatePipe(run, node.pipe, dot)
  if (!isTrue(value)) return runNodes(run, node.otherwise, dot)
  return runNodes(run, node.body, node.type === 'with' ? value : dot)
}

function runRange(run: Run, node: Branch, dot: unknown): Signal {
  const pipe = { ...node.pipe, names: [] }
  const value = evaluatePipe(run, pipe, dot)
  const entries = entriesOf(run, value, node.pipe)
  if (entries.length === 0) return runNodes(run, node.otherwise, dot)
  const { names } = node.pipe
  const depth = run.variables.length
  for (const [key, item] of entries) {
    countStep(run)
    run.variables = run.variables.slice(0, depth)
    if (names.length === 1) run.variables.push([names[0] ?? '', item])
    if (names.length === 2) run.variables.push([names[0] ?? '', key], [names[1] ?? '', item])
    if (runNodes(run, node.body, item) === 'break') break
  }
  return undefined
}

function entriesOf(run: Run, value: unknown, pipe: Pipe): readonly (readonly [unknown, unknown])[] {
  if (isNil(value)) return []
  if (Array.isArray(value)) return value.map((item, at) => [at, item])
  if (typeof value === 'number') {
    const length = Math.min(Math.max(value, 0), stepsMax)
    run.options.onWork?.(length * stepCharacters)
    return Array.from({ length }, (_, at) => [at, at])
  }
  if (isMap(value)) {
    return Object.keys(value)
      .toSorted()
      .map((key) => [key, value[key]])
  }
  throw failed(run, pipe.commands[0], `range can't iterate over ${formatGo(value)}`)
}

function evaluatePipe(run: Run, pipe: Pipe, dot: unknown): unknown {
  let value: unknown
  pipe.commands.forEach((command, at) => {
    value = evaluateCommand(run, { command, dot, piped: at === 0 ? [] : [value] })
  })
  for (const name of pipe.names) {
    if (!pipe.isAssignment) run.variables.push([name, value])
    else {
      const variable = run.variables.findLast(([one]) => one === name)
      if (variable !== undefined) variable[1] = value
    }
  }
  return value
}

interface Evaluation {
  readonly command: PipeCommand
  readonly dot: unknown
  readonly piped: readonly unknown[]
}

function evaluateCommand(run: Run, { command, dot, piped }: Evaluation): unknown {
  const [first, ...others] = command.operands
  if (first === undefined) return undefined
  if (first.type === 'function') {
    if (first.name === 'and' || first.name === 'or') {
      return evaluateLogic(run, { name: first.name, operands: others, dot, piped })
    }
    const values = others.map((operand) => evaluateOperand(run, operand, dot))
    return callFunction(run, { command, name: first.name, values: [...values, ...piped] })
  }
  const values = [...others.map((operand) => evaluateOperand(run, operand, dot)), ...piped]
  if (first.type === 'nil') throw failed(run, first, 'nil is not a command')
  if (values.length === 0) return evaluateOperand(run, first, dot)
  if (first.type === 'field') return callMethod(run, { operand: first, dot, values })
  throw failed(run, first, `can't give argument to non-function ${first.source}`)
}

function evaluateLogic(
  run: Run,
  logic: {
    readonly name: 'and' | 'or'
    readonly operands: readonly Operand[]
    readonly dot: unknown
    readonly piped: readonly unknown[]
  },
): unknown {
  let value: unknown
  for (const operand of logic.operands) {
    value = evaluateOperand(run, operand, logic.dot)
    if (isTrue(value) === (logic.name === 'or')) return value
  }
  return logic.piped.length > 0 ? logic.piped[0] : value
}

function callFunction(
  run: Run,
  call: {
    readonly command: PipeCommand
    readonly name: string
    readonly values: readonly unknown[]
  },
): unknown {
  const called = run.functions[call.name]
  if (called === undefined) throw failed(run, call.command, `"${call.name}" is not a function`)
  try {
    return counted(run, called(...call.values))
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    throw failed(run, call.command, `error calling ${call.name}: ${error.message}`)
  }
}

function callMethod(
  run: Run,
  call: {
    readonly operand: Extract<Operand, { type: 'field' }>
    readonly dot: unknown
    readonly values: readonly unknown[]
  },
): unknown {
  const { operand, dot, values } = call
  const owner = followPath(run, { value: dot, path: operand.path.slice(0, -1), operand })
  const name = operand.path.at(-1) ?? ''
  const method = isStruct(owner) ? owner.methods[name] : undefined
  if (method !== undefined) return method(String(values[0]))
  const what = `${name} has arguments but cannot be invoked as function`
  throw failed(run, operand, what)
}

function evaluateOperand(run: Run, operand: Operand, dot: unknown): unknown {
  return counted(run, valueOfOperand(run, operand, dot))
}

function valueOfOperand(run: Run, operand: Operand, dot: unknown): unknown {
  switch (operand.type) {
    case 'dot':
      return dot
    case 'nil':
      return undefined
    case 'literal':
      return operand.value
    case 'field':
      return followPath(run, { value: dot, path: operand.path, operand })
    case 'variable': {
      const value = run.variables.findLast(([name]) => name === operand.name)?.[1]
      return followPath(run, { value, path: operand.path, operand })
    }
    case 'pipe': {
      const value = evaluatePipe(run, operand.pipe, dot)
      return followPath(run, { value, path: operand.path, operand })
    }
    default:
      return callFunction(run, {
        command: { at: operand.at, source: operand.source, operands: [operand] },
        name: operand.name,
        values: [],
      })
  }
}

function followPath(
  run: Run,
  step: { readonly value: unknown; readonly path: readonly string[]; readonly operand: Operand },
): unknown {
  let value = step.value
  let type = 'interface {}'
  for (const name of step.path) {
    if (isStruct(value)) {
      type = value.types?.[name] ?? 'interface {}'
      if (!Object.hasOwn(value.fields, name)) {
        throw failed(run, step.operand, `can't evaluate field ${name} in type ${value.typeName}`)
      }
      value = value.fields[name]
    } else if (isMap(value)) {
      if (!Object.hasOwn(value, name) && run.options.isStrict === true) {
        throw failed(run, step.operand, `map has no entry for key ${JSON.stringify(name)}`)
      }
      value = Object.hasOwn(value, name) ? value[name] : undefined
    } else if (isNil(value)) {
      throw failed(run, step.operand, `nil pointer evaluating ${type}.${name}`)
    } else {
      throw failed(run, step.operand, `can't evaluate field ${name} in type ${typeName(value)}`)
    }
  }
  return value
}

function failed(
  run: Run,
  place: { readonly at: number; readonly source: string } | undefined,
  what: string,
): CodedError {
  const { name, text } = run.template
  const at = place?.at ?? 0
  const column = at - (text.lastIndexOf('\n', at - 1) + 1)
  const source = place?.source ?? '.'
  const where = `executing ${JSON.stringify(run.calls.at(-1) ?? name)} at <${source}>`
  return templateError({ name, text, at, column, what: `${where}: ${what}` })
}
