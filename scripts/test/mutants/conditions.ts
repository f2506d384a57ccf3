// Lists the mutants of a source file. Each mutant replaces one condition with a constant:
//
//   a && b        each operand with true, which removes it
//   a || b        each operand with false, which removes it
//   a decision    with true and with false, except where removing its operands covers that
//
// A decision is the test of an `if` or a `?:`, or the result of an arrow function that is passed to
// a method such as `filter`. Positions refer to the code without types, which has the same lines.

import { stripTypeScriptTypes } from 'node:module'
import { type AnyNode, parse } from 'acorn'
import { simple } from 'acorn-walk'

export interface ConditionMutant {
  readonly start: number
  readonly end: number
  readonly line: number
  /** The condition's code on one line. */
  readonly condition: string
  readonly value: boolean
}

const predicateMethods = ['filter', 'some', 'every', 'find', 'findLast', 'findIndex']
/** The right side of `isSet && { field }` is a value and not a condition. */
const valueTypes = ['ObjectExpression', 'ArrayExpression', 'TemplateLiteral', 'Literal']

export function findMutants(source: string): readonly ConditionMutant[] {
  const code = stripTypeScriptTypes(source)
  const mutants: ConditionMutant[] = []
  const add = ({ start, end }: AnyNode, value: boolean): void => {
    const condition = code.slice(start, end).replace(/\s+/g, ' ')
    mutants.push({ start, end, line: code.slice(0, start).split('\n').length, condition, value })
  }
  const addDecision = (node: AnyNode): void => {
    for (const value of [true, false]) if (neutralValueOf(node) !== value) add(node, value)
  }
  simple(parse(code, { ecmaVersion: 'latest', sourceType: 'module' }), {
    IfStatement: ({ test }) => addDecision(test),
    ConditionalExpression: ({ test }) => addDecision(test),
    CallExpression: ({ callee, arguments: [first] }) => {
      if (callee.type !== 'MemberExpression' || callee.property.type !== 'Identifier') return
      if (first?.type !== 'ArrowFunctionExpression' || !first.expression) return
      if (predicateMethods.includes(callee.property.name)) addDecision(first.body)
    },
    LogicalExpression: (node) => {
      const value = neutralValueOf(node)
      if (value === undefined) return
      for (const operand of [node.left, node.right]) {
        if (neutralValueOf(operand) !== value && !valueTypes.includes(operand.type))
          add(operand, value)
      }
    },
  })
  return mutants.sort((a, b) => a.start - b.start || b.end - a.end)
}

/** Returns the value of an operand that has no effect on the node, if the node is && or ||. */
function neutralValueOf(node: AnyNode): boolean | undefined {
  if (node.type !== 'LogicalExpression' || node.operator === '??') return undefined
  return node.operator === '&&'
}

/** Returns the JavaScript of the source with the mutant. */
export function plant(source: string, { start, end, value }: ConditionMutant): string {
  const code = stripTypeScriptTypes(source)
  return `${code.slice(0, start)} ${value} ${code.slice(end)}`
}

/**
 * Returns the JavaScript of the source in which the condition of each mutant is wrapped in a call.
 * `callOf` returns the start of that call, such as `observe(7, `.
 */
export function instrument(source: string, callOf: (mutant: ConditionMutant) => string): string {
  const pieces = stripTypeScriptTypes(source).split('')
  // Inner conditions come first, so that the calls of the outer ones are put around them.
  for (const mutant of findMutants(source).toReversed()) {
    pieces[mutant.start] = ` ${callOf(mutant)}${pieces[mutant.start]}`
    pieces[mutant.end - 1] += ')'
  }
  return pieces.join('')
}
