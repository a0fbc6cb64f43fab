//! Renders a grid as HTML. All text goes through maud, which escapes it.

use maud::{Markup, html};

use crate::{
    console::{
        chart,
        grid::{Cell, CellStyle, Column, Form, Grid, Layout, Mark, Part, Row, Shown, Target},
    },
    model::query::Query,
};

/// The deepest indentation level that the style sheet defines.
const LEVEL_MAX: usize = 8;

/// Renders a grid with its title. Links keep the relevant parts of the page's `query`.
pub(super) fn section(grid: &Grid, query: &Query) -> Markup {
    html! { section { h2 { (parts(&grid.title, query)) } (body(grid, query)) } }
}

/// Like [`section`], with an element ID and with buttons next to the title.
pub(super) fn section_with_buttons(id: &str, grid: &Grid, buttons: &Markup, query: &Query) -> Markup {
    html! { section id=(id) { div.offers { h2 { (parts(&grid.title, query)) } p { (buttons) } } (body(grid, query)) } }
}

/// Renders only the table and its notes, for a page that has its own title.
pub(super) fn body(grid: &Grid, query: &Query) -> Markup {
    let has_rows = !grid.rows.is_empty();
    html! {
        @if has_rows {
            div.scroll { table class=[class(grid.class)] {
                thead { tr { @for column in grid.columns.iter().filter(|column| is_wide(column.shown)) { (heading(column, query)) } } }
                tbody { @for grid_row in &grid.rows { (row(grid_row, grid, query)) } }
            } }
        } @else if has_parts(&grid.empty) {
            p.empty { (parts(&grid.empty, query)) }
        }
        @for line in grid.lines.iter().filter(|line| has_parts(line)) { p.remark.note[has_rows] { (parts(line, query)) } }
    }
}

/// Renders a cell's text, preceded by the dot for its state.
pub(super) fn parts(cell: &Cell, query: &Query) -> Markup {
    html! {
        @if let Some(state) = cell.state { span class={ "dot " (state.class()) } {} }
        @for cell_part in cell.parts.iter().filter(|part| is_wide(part.shown)) { (part(cell_part, query)) }
    }
}

fn is_wide(shown: Shown) -> bool {
    shown != Shown::Narrow
}

fn has_parts(cell: &Cell) -> bool {
    cell.parts.iter().any(|part| is_wide(part.shown))
}

fn class(name: &str) -> Option<&str> {
    (!name.is_empty()).then_some(name)
}

fn heading(column: &Column, query: &Query) -> Markup {
    let text = column.wide_heading.unwrap_or(column.heading.as_str());
    let order = column.ascends.map(|ascends| if ascends { ("ascending", " ▴") } else { ("descending", " ▾") });
    html! {
        th class=[column.is_numeric.then_some("n")] aria-sort=[order.map(|(name, _)| name)] {
            @if let Some(key) = column.sort {
                @let direction = if column.ascends == Some(false) { "up" } else { "" };
                a href=(query.with("sort", key).with("dir", direction).with("from", "").address("")) {
                    (text) @if let Some((_, arrow)) = order { (arrow) }
                }
            } @else { (text) }
        }
    }
}

fn row(row: &Row, grid: &Grid, query: &Query) -> Markup {
    let mark = row.mark.map(|mark| match mark {
        Mark::Here => "here",
        Mark::Found => "found",
        Mark::Silent => "silent",
        Mark::Failed => "bad",
    });
    // On a narrow screen these rows become cards, in which each cell shows its heading.
    let is_labelled = grid.class == "traffic";
    let cells = || grid.columns.iter().zip(&row.cells).filter(|(column, _)| is_wide(column.shown));
    html! {
        tr class=[mark] data-row=[&row.key] { @for (column, row_cell) in cells() { (cell(row_cell, column, is_labelled, query)) } }
        @if let Some(details) = &row.details {
            tr.history { td colspan=(cells().count()) { details data-keep=[&row.key] {
                summary { (parts(&details.title, query)) }
                (body(details, query))
            } } }
        }
    }
}

fn cell(cell: &Cell, column: &Column, is_labelled: bool, query: &Query) -> Markup {
    let (layout, level) = match cell.layout {
        Layout::OneLine => (column.is_numeric.then_some("n"), None),
        Layout::Wrap => (Some("wrap"), None),
        Layout::Path => (Some("path"), None),
        Layout::Branch(level) => (Some("branch"), Some(level.min(LEVEL_MAX))),
    };
    let label = is_labelled.then(|| column.wide_heading.unwrap_or(column.heading.as_str()));
    html! {
        td class=[layout] data-level=[level] data-label=[label] title=[&cell.tooltip] {
            @if let Some(fold) = &cell.fold {
                details data-keep=(fold.key) {
                    summary { (parts(cell, query)) }
                    @if !fold.items.is_empty() { ul { @for item in &fold.items { li { (parts(item, query)) } } } }
                    @if let Some(text) = &fold.preformatted { pre { (text) } }
                }
            } @else { (parts(cell, query)) }
        }
    }
}

fn part(part: &Part, query: &Query) -> Markup {
    let text = &part.text;
    let style = class(part.style.class());
    let address = part.link.as_ref().map(|target| {
        let (path, query) = target.page(query);
        query.address(&path)
    });
    let content = match &part.form {
        Form::Text => html! { (text) },
        Form::Code => html! { code { (text) } },
        Form::Strong => html! { b { (text) } },
        Form::Small => return html! { small class=[style] { (text) } },
        Form::Tag => return html! { span.tag.lead[part.style == CellStyle::Good] { (text) } },
        Form::Break => return html! { br; },
        Form::Sparkline(seconds) => return chart::sparkline(seconds, "turns"),
        Form::Bar(share) => return chart::bar(*share, part.style.class()),
        Form::Toggle(None) => return html! { span.toggle {} },
        Form::Toggle(Some(open)) => {
            let label = if *open { "Close" } else { "Open" };
            return html! { a.toggle href=[address] aria-expanded=(open) aria-label=(label) { (text.trim()) } };
        }
    };
    // The `f` keyboard shortcut follows the link with this class.
    let is_trace = matches!(part.link, Some(Target::Trace(_)));
    html! {
        @if let Some(address) = address {
            @if is_trace { a.trace.(part.style.class()) href=(address) { (content) } }
            @else { a class=[style] href=(address) { (content) } }
        } @else if let Some(style) = style { span class=(style) { (content) } }
        @else { (content) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::grid::{self, Fold, State};

    #[test]
    fn html_table_has_wide_columns_states_links_and_sort_order() {
        let grid = Grid::new("Nodes")
            .about("1")
            .lines([grid::cell("only in text").narrow()])
            .of(["web"])
            .column("node", |name| State::Bad.named(name).to(Target::Actor("node/a b".to_owned())))
            .wide_heading("name")
            .wide(">flows", |_| grid::cell("7").dim())
            .sorts("flows", ("flows", false))
            .narrow("short", |_| "only in text")
            .rows(|name, row| {
                row.key = Some(name.to_owned());
                row.mark = Some(Mark::Silent);
            })
            .done();
        let expected = "<section><h2>Nodes<small>1</small></h2><div class=\"scroll\"><table><thead><tr><th>name</th>\
            <th class=\"n\" aria-sort=\"descending\"><a href=\"?dir=up&amp;node=db&amp;sort=flows\">flows ▾</a></th></tr>\
            </thead><tbody><tr class=\"silent\" data-row=\"web\"><td><span class=\"dot bad\"></span>\
            <a href=\"/actor/node/a%20b?node=db\">web</a></td><td class=\"n\"><span class=\"muted\">7</span></td></tr>\
            </tbody></table></div></section>";
        assert_eq!(section(&grid, &Query::parse("node=db&from=50")).into_string(), expected);
    }

    #[test]
    fn escapes_text_in_every_table_element() {
        const TEXT: &str = "\"><i>&";
        let text = || TEXT.to_owned();
        let forms = [Form::Text, Form::Code, Form::Strong, Form::Small, Form::Tag, Form::Toggle(Some(true))];
        let fold = Fold { key: text(), items: vec![TEXT.into()], preformatted: Some(text()) };
        let grid = Grid::new(TEXT)
            .about(TEXT)
            .line(TEXT, CellStyle::Bad)
            .of(&forms)
            .column(TEXT, |form| grid::cell(TEXT).form(form).to(Target::Turn { node: text(), path: text(), event: 1 }))
            .column("folded", |_| grid::cell(TEXT).tooltip(text()).fold(fold.clone()))
            .rows(|_, row| {
                row.key = Some(text());
                row.details = Some(Grid::new(TEXT).empty(TEXT));
            })
            .done();
        let page = section(&grid, &Query::default()).into_string();
        assert!(!page.contains("<i>"), "{page}");
        assert_eq!(page.matches("&quot;&gt;&lt;i&gt;&amp;").count(), 4 + 10 * forms.len(), "{page}");
    }
}
