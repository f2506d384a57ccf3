// Formats values as Go prints them, such as `map[a:1 b:2]`, `[x y]` and `{a b}`.

const structTag = Symbol('struct')

/** A value that behaves like a Go struct. Accessing a field that it does not have is an error. */
export interface Struct {
  readonly [structTag]: true
  /** The type's name as errors show it, e.g. "*node.nodeContext". */
  readonly typeName: string
  readonly fields: Readonly<Record<string, unknown>>
  /** Fields that are called with arguments, e.g. `{{.Label "x"}}`. */
  readonly methods: Readonly<Record<string, (argument: string) => unknown>>
  /** The Go types of the fields, which are shown in nil pointer errors. */
  readonly types?: Readonly<Record<string, string>>
  /** The values to print between braces. Defaults to all fields in order. */
  readonly shown?: readonly unknown[]
  /** The text to print instead of the fields, like the result of a String method in Go. */
  readonly text?: string
  /**
   * The text that the printf format `%s` prints for this struct, if it differs from the default
   * output.
   */
  readonly asText?: string
  /** The value to encode as JSON. Defaults to the fields. */
  readonly json?: unknown
}

export function makeStruct(
  typeName: string,
  fields: Readonly<Record<string, unknown>>,
  methods: Readonly<Record<string, (argument: string) => unknown>> = {},
): Struct {
  return { [structTag]: true, typeName, fields, methods }
}

export function isStruct(value: unknown): value is Struct {
  return typeof value === 'object' && value !== null && structTag in value
}

/**
 * Reports whether a value represents a Go map, that is, an object that is neither a list nor a
 * struct.
 */
export function isMap(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null && !Array.isArray(value) && !isStruct(value)
}

export function isNil(value: unknown): value is null | undefined {
  return value === null || value === undefined
}

/** Formats a value like Go's %v. A nil value prints as `<nil>`. */
export function formatGo(value: unknown): string {
  if (isNil(value)) return '<nil>'
  if (Array.isArray(value)) return `[${value.map(formatGo).join(' ')}]`
  if (isStruct(value)) {
    if (value.text !== undefined) return value.text
    return `{${(value.shown ?? Object.values(value.fields)).map(formatGo).join(' ')}}`
  }
  if (isMap(value)) {
    const keys = Object.keys(value).toSorted()
    return `map[${keys.map((key) => `${key}:${formatGo(value[key])}`).join(' ')}]`
  }
  return typeof value === 'number' ? formatNumber(value) : String(value)
}

/**
 * Formats a number like Go's %v. A number with more than 21 digits is written with an exponent. The
 * exponent has at least two digits.
 */
export function formatNumber(value: number): string {
  return String(value).replace(/e([-+])(\d)$/, 'e$10$2')
}

/** Returns the Go type name of a value, for use in error messages. */
export function typeName(value: unknown): string {
  if (isStruct(value)) return value.typeName
  if (isNil(value)) return '<nil>'
  if (Array.isArray(value)) {
    return value.length > 0 && value.every((one) => typeof one === 'string')
      ? '[]string'
      : '[]interface {}'
  }
  if (isMap(value)) return 'map[string]interface {}'
  if (typeof value === 'boolean') return 'bool'
  if (typeof value === 'number') return Number.isInteger(value) ? 'int' : 'float64'
  return 'string'
}

/** Recursively converts structs to plain JSON values. */
export function plainValue(value: unknown): unknown {
  if (isStruct(value)) return 'json' in value ? value.json : plainValue(value.fields)
  if (Array.isArray(value)) return value.map(plainValue)
  if (!isMap(value)) return value
  return Object.fromEntries(Object.entries(value).map(([key, one]) => [key, plainValue(one)]))
}
