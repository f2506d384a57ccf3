// Allow-list: of a value as deep as it is, the parts that were said to be harmless. What nobody has said
// anything of is left out, a field that a newer agent knows too; and a new field of a type does not compile
// before somebody has decided.
//
//   rules  { image: clear, env: hidden('environment'), mounts: { target: clear, ... } }
//   value  { image: 'web', env: ['WORD=horse'], mounts: [...] }
//   -----> { image: 'web', mounts: [...] }, and the names of what is missing: environment

import { defined } from './defined.ts'

/** The whole of it may be seen. */
export const clear = { type: 'clear' } as const

/** It is left out; the name says to people what is missing. */
export function hidden(name: string): HiddenRule {
  return { type: 'hidden', name }
}

/** The same of a field that must be there: this takes its place. */
export function emptied<Empty>(name: string, empty: Empty): EmptiedRule<Empty> {
  return { type: 'hidden', name, empty }
}

/** It is left out, and nobody misses it. */
export const dropped = { type: 'dropped' } as const

/** Of a record with keys of people's own: those that match are clear; `name` says what the others are. */
export function clearKeys(pattern: RegExp, name?: string): KeysRule {
  return { type: 'keys', pattern, ...defined({ name }) }
}

interface HiddenRule {
  readonly type: 'hidden'
  readonly name: string
}
interface EmptiedRule<Empty> extends HiddenRule {
  readonly empty: Empty
}
interface KeysRule {
  readonly type: 'keys'
  readonly pattern: RegExp
  readonly name?: string
}
type LeafRule = typeof clear | typeof dropped | HiddenRule | EmptiedRule<unknown> | KeysRule

type IsOptional<T, Field extends keyof T> =
  Partial<Pick<T, Field>> extends Pick<T, Field> ? true : false

/** What may be said of a field: one that must be there is not just left out. */
type RuleOf<T, IsLeftOut> =
  | typeof clear
  | (IsLeftOut extends true ? typeof dropped | HiddenRule : EmptiedRule<T>)
  | (T extends readonly (infer Item)[]
      ? Item extends object
        ? Rules<Item>
        : never
      : string extends keyof T
        ? KeysRule
        : T extends object
          ? Rules<T>
          : never)

/** A word for each field, also for those that are mostly absent. */
export type Rules<T> = {
  readonly [Field in keyof T]-?: RuleOf<NonNullable<T[Field]>, IsOptional<T, Field>>
}

export interface Allowed<T> {
  readonly value: T
  /** Names of what is missing, each once. */
  readonly missing: readonly string[]
}

/** The value without what the rules do not allow. */
export function allowed<T extends object>(value: T, rules: Rules<T>): Allowed<T> {
  const missing = new Set<string>()
  // The rules have the shape of the type, and leave out only what may be absent.
  const left = partOf(value, rules as AnyRule, missing) as T
  return { value: left, missing: [...missing] }
}

type AnyRule = LeafRule | { readonly [field: string]: AnyRule }

function partOf(value: unknown, rule: AnyRule | undefined, missing: Set<string>): unknown {
  if (rule === undefined) {
    missing.add('what only a newer agent knows')
    return undefined
  }
  if (isLeaf(rule)) return leafOf(value, rule, missing)
  if (Array.isArray(value)) return value.map((item: unknown) => partOf(item, rule, missing))
  const fields = Object.entries(value as object).flatMap(([name, field]: [string, unknown]) => {
    const part = partOf(field, Object.hasOwn(rule, name) ? rule[name] : undefined, missing)
    return part === undefined ? [] : [[name, part] as const]
  })
  return Object.fromEntries(fields)
}

function leafOf(value: unknown, rule: LeafRule, missing: Set<string>): unknown {
  switch (rule.type) {
    case 'clear':
      return value
    case 'dropped':
      return undefined
    case 'hidden':
      if (!isEmpty(value)) missing.add(rule.name)
      return 'empty' in rule ? rule.empty : undefined
    case 'keys': {
      const all = Object.entries(value as object)
      const kept = all.filter(([key]) => rule.pattern.test(key))
      if (kept.length < all.length && rule.name !== undefined) missing.add(rule.name)
      return Object.fromEntries(kept)
    }
    default:
      return rule satisfies never
  }
}

/** A leaf's `type` is a word; a field of that name has a rule. */
function isLeaf(rule: AnyRule): rule is LeafRule {
  return typeof rule['type'] === 'string'
}

function isEmpty(value: unknown): boolean {
  if (value === undefined || value === '') return true
  return typeof value === 'object' && value !== null && Object.keys(value).length === 0
}
