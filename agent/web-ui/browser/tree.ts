// Defines the virtual DOM, a tree of plain objects that describes what to show. Building a tree
// does not require a browser, and draw.ts applies the tree to the document. Strings in a tree
// always become text nodes, never markup.

export interface Tree {
  readonly tag: string
  readonly props: Props
  readonly children: readonly (Tree | string)[]
}

/**
 * The HTML attributes of an element, with three extensions. `key` identifies an element among its
 * siblings, so that the element keeps its focus and selection across redraws. Names that start with
 * `on` are event handlers, and names that start with `--` are CSS custom properties.
 */
export type Props = Readonly<
  Record<string, string | number | boolean | undefined | ((event: never) => void)>
>

/**
 * The content of an element. `false`, `undefined` and the empty string render nothing, which allows
 * `condition && h(...)`.
 */
export type Content = Tree | string | false | undefined | readonly Content[]

export function h(tag: string, props: Props = {}, ...content: readonly Content[]): Tree {
  return { tag, props, children: flatten(content) }
}

export function flatten(content: Content, into: (Tree | string)[] = []): (Tree | string)[] {
  if (content === undefined || content === false || content === '') return into
  if (typeof content === 'string' || 'tag' in content) into.push(content)
  else for (const each of content) flatten(each, into)
  return into
}

/** Joins class names into a `class` attribute, skipping values that are false or undefined. */
export function classes(...names: readonly (string | false | undefined)[]): string | undefined {
  return names.filter(Boolean).join(' ') || undefined
}
