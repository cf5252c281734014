//! Tables for terminals.

use comfy_table::{CellAlignment, Table, presets};

/// Makes an aligned table. Columns whose headers begin with `>` are aligned to the right.
#[must_use]
pub fn table(headers: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(headers.iter().map(|h| h.trim_start_matches('>')).collect::<Vec<_>>());
    for row in rows {
        table.add_row(row);
    }
    for (column, header) in table.column_iter_mut().zip(headers) {
        column.set_padding((0, 2));
        if header.starts_with('>') {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let text = table(&["NAME", ">N"], [vec!["a".into(), "1".into()], vec!["longer".into(), "1000".into()]]);
        assert_eq!(text, "NAME       N\na          1\nlonger  1000\n");
    }
}
