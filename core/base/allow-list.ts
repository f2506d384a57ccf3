// Filters a nested value down to the fields that are explicitly marked as safe to reveal. A field
// without a rule is omitted, including a field written by a newer agent. Adding a field to a type
// causes a compile error until the field has a rule.
//
//   rules  { image: clear, env: hidden('environment'), mounts: { target: clear, ... } }
//   value  { image: 'web', env: ['WORD=horse'], mounts: [...] }
//   -----> { image: 'web', mounts: [...] }, and the names of what is missing: environment

import { defined } from './defined.ts'

/** The rule that keeps the whole field. */
export const clear = { type: 'clear' } as const

/** Returns a rule that omits the field. `name` tells the user what was omitted. */
export function hidden(name: string): HiddenRule {
  return { type: 'hidden', name }
}

/** Returns a rule that hides a required field by replacing its value with `empty`. */
export function emptied<Empty>(name: string, empty: Empty): EmptiedRule<Empty> {
  return { type: 'hidden', name, empty }
}

/** The rule that omits a field without reporting the omission. */
export const dropped = { type: 'dropped' } as const

/**
 * Returns a rule for a record with user-defined keys. Only keys that match `pattern` are kept. If
 * any key is omitted, `name` is added to the list of omitted parts.
 */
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

/**
 * The rules that are allowed for a field. A rule can make a required field empty, but cannot omit
 * the field.
 */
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

/** A rule for every field of T, including the optional fields. */
export type Rules<T> = {
  readonly [Field in keyof T]-?: RuleOf<NonNullable<T[Field]>, IsOptional<T, Field>>
}

export interface Allowed<T> {
  readonly value: T
  /** The names of the omitted parts, without duplicates. */
  readonly missing: readonly string[]
}

/** Returns a copy of the value that contains only the parts that the rules allow. */
export function allowed<T extends object>(value: T, rules: Rules<T>): Allowed<T> {
  const missing = new Set<string>()
  // The cast is safe because the rules have the same structure as the type and omit only optional
  // fields.
  const left = partOf(value, rules as AnyRule, missing) as T
  return { value: left, missing: [...missing] }
}

type AnyRule = LeafRule | { readonly [field: string]: AnyRule }

function partOf(value: unknown, rule: AnyRule | undefined, missing: Set<string>): unknown {
  if (rule === undefined) {
    missing.add('settings that require a newer agent')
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

/**
 * Reports whether this is a leaf rule. A leaf rule has a string in `type`. Nested rules may also
 * have a field named `type`, but that field then holds a rule.
 */
function isLeaf(rule: AnyRule): rule is LeafRule {
  return typeof rule['type'] === 'string'
}

function isEmpty(value: unknown): boolean {
  if (value === undefined || value === '') return true
  return typeof value === 'object' && value !== null && Object.keys(value).length === 0
}
