-- This view reveals that a migration has dropped the tables: Alembic drops unknown tables but keeps
-- views. A file without the view gets it when it is next opened.
CREATE VIEW IF NOT EXISTS onceflight_keys AS SELECT 'These orders were paid: see onceflight_records.' AS note;
