//! Renders the terminal console: the navigation bar, the page's tables, and the key hints.

use postroad_host::output::table::Width;
use ratatui::{
    Frame,
    layout::{Alignment, Constraint, Layout, Rect},
    style::{Color, Modifier, Style},
    text::{Line, Span},
    widgets::{Block, Clear, Paragraph},
};

use super::screen::{Screen, bar_pages, page_keys};
use crate::console::grid::CellStyle;

const ACCENT: Color = Color::Cyan;

const fn style(tone: CellStyle) -> Style {
    match tone {
        CellStyle::Plain => Style::new(),
        CellStyle::Dim => Style::new().fg(Color::DarkGray),
        CellStyle::Good => Style::new().fg(Color::Green),
        CellStyle::Warn => Style::new().fg(Color::Yellow),
        CellStyle::Bad => Style::new().fg(Color::Red),
    }
}

/// Draws the screen.
pub(super) fn draw(screen: &mut Screen, frame: &mut Frame<'_>) {
    let top = top(screen, frame.area().width.into());
    let heights =
        [Constraint::Length(top.len() as u16), Constraint::Length(1), Constraint::Min(1), Constraint::Length(1)];
    let [bar, under, page, foot] = Layout::vertical(heights).areas(frame.area());
    frame.render_widget(Paragraph::new(top), bar);
    frame.render_widget(Paragraph::new("─".repeat(under.width as usize)).style(style(CellStyle::Dim)), under);
    body(screen, frame, page);
    frame.render_widget(bottom(screen), foot);
    if screen.help {
        help(frame);
    }
}

/// The navigation bar, wrapped to this width.
fn top(screen: &Screen, width: usize) -> Vec<Line<'static>> {
    let bold = Style::new().add_modifier(Modifier::BOLD);
    let mut spans = vec![Span::styled(" postroad  ", bold.fg(ACCENT))];
    let below_actors = ["/actor/", "/trace/"].iter().any(|path| screen.page.starts_with(path));
    for page in bar_pages() {
        let here = page.path == screen.page || (page.path == "/actors" && below_actors);
        let text = format!(" {} {} ", page.terminal_key.unwrap_or(' '), page.name);
        let tab_style = if here { Style::new().add_modifier(Modifier::REVERSED) } else { Style::new() };
        spans.push(Span::styled(text, tab_style));
    }
    let node = screen.query.get("node");
    let filter = screen.query.get("q");
    if screen.has_filter() && !filter.is_empty() {
        spans.push(Span::styled(format!("   filter: {filter}"), bold));
    } else if !screen.has_filter() && !node.is_empty() {
        spans.push(Span::styled(format!("   on {node}"), bold));
    }
    if screen.held {
        spans.push(Span::styled("   paused", style(CellStyle::Warn)));
    }
    let mut lines: Vec<Line<'static>> = Vec::new();
    for span in spans {
        match lines.last_mut() {
            Some(line) if line.width() + span.width() <= width => line.push_span(span),
            _ => lines.push(span.into()),
        }
    }
    lines
}

fn bottom(screen: &Screen) -> Paragraph<'static> {
    if let Some(typed) = &screen.typing {
        return Paragraph::new(format!(" search: {typed}▏  Enter applies it, Esc cancels"));
    }
    if let Some(failure) = &screen.failure {
        return Paragraph::new(format!(" {}", failure.replace('\n', " "))).style(style(CellStyle::Bad));
    }
    if let Some(warning) = screen.warnings.first() {
        return Paragraph::new(format!(" {warning}")).style(style(CellStyle::Warn));
    }
    let others =
        format!(" Enter open  {} pages  / search  n p node  Esc back  Space pause  ? keys  q quit", page_keys());
    let keys = match screen.page.as_str() {
        page if page.starts_with("/actor/") => {
            " [ ] earlier, later  Enter show state  t trace  Esc back  n p node  Space pause  ? keys  q quit"
        }
        "/actors" => " Enter open  s sort  / search  n p node  Esc back  Space pause  ? keys  q quit",
        "/tree" => " → ← open, close  Enter show actor  / search  n p node  Esc back  Space pause  ? keys  q quit",
        _ if screen.has_filter() => " Enter details  / filter  [ ] more rows  Esc back  Space pause  ? keys  q quit",
        _ => &others,
    };
    Paragraph::new(keys.to_owned()).style(style(CellStyle::Dim))
}

/// All lines of the page, each with its row index if it is a table row.
fn lines(screen: &Screen) -> Vec<(Line<'static>, Option<usize>)> {
    let mut lines = Vec::new();
    let mut row = 0;
    for grid in &screen.grids {
        if !lines.is_empty() {
            lines.push((Line::default(), None));
        }
        let title = grid.title.text();
        if !title.is_empty() {
            let bold = Style::new().add_modifier(Modifier::BOLD).fg(ACCENT);
            lines.push((Line::styled(format!(" {title}"), bold), None));
        }
        for spans in grid.narrow_lines() {
            let spans = spans.into_iter().map(|(text, tone)| Span::styled(text, style(tone)));
            lines.push(([Span::raw(" ")].into_iter().chain(spans).collect(), None));
        }
        let table = grid.narrow_table(Width::Console);
        // Pad the rows, so that the selection bar always has the same width.
        let width = table.iter().map(|line| line.chars().count()).max().unwrap_or(0);
        let mut table = table.iter().map(|line| format!(" {line:<width$} "));
        lines.extend(table.next().map(|heading| (Line::styled(heading, style(CellStyle::Dim)), None)));
        for (line, grid_row) in table.zip(&grid.rows) {
            let selected = if row == screen.at { Modifier::REVERSED } else { Modifier::empty() };
            lines.push((Line::styled(line, style(grid_row.style).add_modifier(selected)), Some(row)));
            row += 1;
        }
    }
    lines
}

fn body(screen: &mut Screen, frame: &mut Frame<'_>, area: Rect) {
    let lines = lines(screen);
    if lines.is_empty() {
        let text = if screen.failure.is_some() { "" } else { "waiting for the node …" };
        let middle = Paragraph::new(text).alignment(Alignment::Center).style(style(CellStyle::Dim));
        frame.render_widget(middle, area);
        return;
    }
    // Keep the selected row visible. Selecting the first row also shows the lines above it.
    let at = lines.iter().position(|(_, row)| *row == Some(screen.at)).unwrap_or(0);
    let height = area.height as usize;
    let mut top = screen.scroll.offset();
    if screen.at == 0 && at < height {
        top = 0;
    } else if at < top {
        top = at;
    } else if at >= top + height {
        top = at + 1 - height;
    }
    top = top.min(lines.len().saturating_sub(1));
    *screen.scroll.offset_mut() = top;
    let shown: Vec<Line<'static>> = lines.into_iter().skip(top).take(height).map(|(line, _)| line).collect();
    frame.render_widget(Paragraph::new(shown), area);
}

fn help(frame: &mut Frame<'_>) {
    const KEYS: [(&str, &str); 13] = [
        ("j k, arrows", "next row, previous row"),
        ("Enter", "open the row"),
        ("→ ←, l h", "open, close a branch of the tree"),
        ("Esc", "previous page"),
        ("n p", "next node, previous node"),
        ("/", "filter links or balancers, or search actors"),
        ("s", "sort actors by the next column"),
        ("[ ]", "previous or next: message, or page of a list"),
        ("t", "open the trace of the message"),
        ("Space", "pause or resume updates"),
        ("?", "this list"),
        ("q", "quit"),
        ("", "press any key to close"),
    ];
    let pages = format!("{}, Tab", page_keys());
    let width = 64.min(frame.area().width);
    let height = (KEYS.len() as u16 + 3).min(frame.area().height);
    let [area] =
        Layout::horizontal([Constraint::Length(width)]).flex(ratatui::layout::Flex::Center).areas(frame.area());
    let [area] = Layout::vertical([Constraint::Length(height)]).flex(ratatui::layout::Flex::Center).areas(area);
    let lines: Vec<Line<'static>> = [(pages.as_str(), "pages")]
        .into_iter()
        .chain(KEYS)
        .map(|(key, does)| Line::from(format!(" {key:<14} {does}")))
        .collect();
    frame.render_widget(Clear, area);
    frame.render_widget(Paragraph::new(lines).block(Block::bordered().title(" Keys ")), area);
}
